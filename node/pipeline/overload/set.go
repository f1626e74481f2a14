// Package overload runs overload protection on a node. The algorithm, an adaptive concurrency limit, is in
// proxy/overload, which knows no HTTP, no network and no clock. This package connects it to the routes, the requests,
// the clock and the other members of the cluster.
//
// A [Set] has one controller for each upstream that a route protects with an overload section. Controllers survive
// reloads. A request needs a [Permit] to reach such an upstream. The Permit also decides whether the request's latency
// is a valid sample for the controller, and how long a slow upload may occupy the upstream's concurrency.
package overload

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	adaptive "github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// topic is the name under which this package sends and receives its cluster messages.
const topic = "overload"

// waitLogInterval is the least time between two log lines that say that requests wait for an upstream.
const waitLogInterval = time.Minute

// Peer is the membership of this node in the cluster. [cluster.Peer] implements it.
type Peer interface {
	Name() string
	Names() []string
	Handle(topic string, handler func([]byte) error) (broadcast func([]byte))
	Send(members []string, topic string, message []byte)
}

// Set runs overload protection for the upstreams of one node. It is safe for concurrent use.
type Set struct {
	peer    Peer
	log     zerolog.Logger
	started time.Time
	ticker  *time.Ticker // Retain starts it, and stops it if no upstream is protected

	stopping context.Context // is canceled when queued requests must give up, because the node stops
	stop     context.CancelFunc

	limit    *prometheus.GaugeVec
	waiting  *prometheus.GaugeVec
	queued   *prometheus.CounterVec
	rejected *prometheus.CounterVec

	mu        sync.Mutex // guards upstreams, and keeps the ticks and messages of a controller from overlapping
	upstreams map[string]*upstream
}

// upstream is the state that all routes to one upstream share.
type upstream struct {
	*adaptive.Controller

	name string

	// meanDuration is how long a request holds its permit on average, in nanoseconds. It is a copy that requests can
	// read without a lock.
	meanDuration atomic.Int64

	published   adaptive.Totals // the totals that publish has already added to the counters
	isAnnounced bool            // the start of overload protection was logged, and its end was not
	nextWaitLog time.Duration   // the earliest time to log again that requests wait
}

// message is an [adaptive.Message] on its way to another member.
type message struct {
	Upstream string `json:"upstream"`
	adaptive.Message
}

// New returns a Set without upstreams. It must be called before the node joins its cluster.
func New(peer Peer, log zerolog.Logger, registry prometheus.Registerer) *Set {
	s := &Set{
		peer:    peer,
		log:     log,
		started: time.Now(),
		ticker:  time.NewTicker(adaptive.TickInterval),
		limit: metric.GaugeVec(registry, "gateway_overload_limit",
			"Concurrent requests that this node allows for an overloaded upstream; 0: no limit.", "upstream"),
		waiting: metric.GaugeVec(registry, "gateway_overload_waiting",
			"Requests queued for an overloaded upstream.", "upstream"),
		queued: metric.CounterVec(registry, "gateway_overload_queued_total",
			"Requests that had to wait for an overloaded upstream, or would have without shadow.", "upstream"),
		rejected: metric.CounterVec(registry, "gateway_overload_rejected_total",
			"Requests that were rejected because their upstream is overloaded.", "upstream"),
	}
	s.ticker.Stop() // Retain starts it
	s.stopping, s.stop = context.WithCancel(context.Background())

	peer.Handle(topic, s.receive)
	return s
}

// now is the monotonic clock of all controllers.
func (s *Set) now() time.Duration { return time.Since(s.started) }

// Retain activates a compiled configuration: it protects the upstreams of these routes, and stops protecting all
// others. routes is a result of [Set.Compile], so its elements can be nil. maxQueued is how many requests can wait for
// one upstream.
func (s *Set) Retain(routes []*Route, maxQueued int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.upstreams
	s.upstreams = map[string]*upstream{}
	for _, r := range routes {
		if r != nil {
			s.upstreams[r.upstream.name] = r.upstream
			r.upstream.Gate.Configure(s.now(), adaptive.Settings{MaxQueued: maxQueued, Shadow: r.isShadow})
		}
	}

	// Clean up after the upstreams that are no longer protected.
	for name, u := range old {
		if s.upstreams[name] == u {
			continue
		}

		// Switching to shadow mode lifts the limit, which admits the requests that are still queued.
		u.Gate.Configure(s.now(), adaptive.Settings{Shadow: true})
		s.publish(u)

		s.limit.DeleteLabelValues(name)
		s.waiting.DeleteLabelValues(name)
		s.queued.DeleteLabelValues(name)
		s.rejected.DeleteLabelValues(name)
	}

	if len(s.upstreams) == 0 {
		s.ticker.Stop()
	} else if len(old) == 0 {
		s.ticker.Reset(adaptive.TickInterval)
	}
}

// Run drives the controllers until ctx is canceled. Then it rejects the requests that are still queued.
func (s *Set) Run(ctx context.Context) {
	defer s.stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-s.ticker.C:
			s.tick()
		}
	}
}

// EndWaits rejects the requests that are still queued after the given time. The node calls it when it shuts down.
func (s *Set) EndWaits(after time.Duration) { time.AfterFunc(after, s.stop) }

// tick advances each controller, sends its messages, and updates its metrics.
func (s *Set) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, u := range s.upstreams {
		for _, m := range u.Tick(s.now(), s.peer.Names()) {
			data, err := json.Marshal(message{Upstream: u.name, Message: m})
			if err != nil {
				continue // the controllers cope with lost messages
			}
			s.peer.Send([]string{m.To}, topic, data)
		}

		u.meanDuration.Store(int64(u.Gate.MeanDuration()))
		s.publish(u)
	}
}

// receive passes a message from another member to the controller of its upstream.
func (s *Set) receive(data []byte) error {
	var m message
	if err := json.Unmarshal(data, &m); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	u := s.upstreams[m.Upstream]
	if u == nil {
		return nil // members can run different configurations for a while
	}
	return u.Receive(s.now(), m.Message)
}

// publish updates the metrics of an upstream, and logs when overload protection starts and stops. While the controller
// only suspects an overload ([adaptive.Measuring]), the alarm may be false, so nothing is logged unless requests are
// queued.
func (s *Set) publish(u *upstream) {
	status := u.Gate.Status()

	s.limit.WithLabelValues(u.name).Set(float64(status.Limit))
	s.waiting.WithLabelValues(u.name).Set(float64(status.Waiting))
	s.queued.WithLabelValues(u.name).Add(float64(status.Queued - u.published.Queued))
	s.rejected.WithLabelValues(u.name).Add(float64(status.Rejected - u.published.Rejected))
	u.published = status.Totals

	if status.Waiting > 0 && s.now() >= u.nextWaitLog {
		u.nextWaitLog = s.now() + waitLogInterval
		s.log.Warn().Str("upstream", u.name).Int("limit", status.Limit).Int("waiting", status.Waiting).
			Msg("requests wait for overload protection")
	}

	isShadow := status.Mode == adaptive.Shadowing
	switch {
	case !u.isAnnounced && (isShadow || status.Mode == adaptive.Protecting):
		u.isAnnounced = true
		s.log.Warn().Str("upstream", u.name).Int("limit", status.Limit).Bool("shadow", isShadow).
			Msg("overload protection started")
	case u.isAnnounced && status.Mode == adaptive.Watching:
		u.isAnnounced = false
		s.log.Info().Str("upstream", u.name).Msg("overload protection ended")
	}
}

// Status is the state of one upstream on one node.
type Status struct {
	Upstream string `json:"upstream"`
	adaptive.Status

	Callers []adaptive.CallerStatus `json:"callers"` // the callers with the most requests
}

// Limited returns the status of the upstreams that have a limit at the moment, sorted by name.
func (s *Set) Limited() (all []Status) {
	const shownCallers = 3

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, u := range s.upstreams {
		status := u.Gate.Status()
		if status.Mode != adaptive.Watching {
			all = append(all, Status{Upstream: u.name, Status: status, Callers: u.Gate.HeaviestCallers(shownCallers)})
		}
	}

	slices.SortFunc(all, func(a, b Status) int { return cmp.Compare(a.Upstream, b.Upstream) })
	return all
}
