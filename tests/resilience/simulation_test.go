// Package resilience tests timeouts, retries, load balancing and the circuit breaker together, because each can defeat
// the others. Three nodes forward planned requests to simulated backends, in virtual time. A seed always gives the same
// result.
//
// [TestRandomScenarios] checks that these features do no harm. [TestBreakerWithACrowd] checks that they do their job.
package resilience

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

const (
	clusterSize = 3
	gossipDelay = 2 * time.Millisecond

	// indexHeader tells a backend which of the scenario's requests it has received.
	indexHeader = "X-Index"
)

// scenario is everything that happens in one run. All times are measured from its start.
type scenario struct {
	seed      uint64               // for the random numbers of nodes and backends
	route     proxy.UpstreamConfig // from newRoute
	capacity  capacity             // of each primary backend
	handshake time.Duration        // is added to connectTime
	idleNodes int                  // how many nodes the load balancer leaves out
	faults    []fault
	requests  []request // in the order of their times
}

// request is what a client sends.
type request struct {
	at       time.Duration
	client   netip.Addr
	method   string
	path     string
	reply    reply         // from a backend without a fault
	nodes    []int         // to which the load balancer can send it; nil: all
	patience time.Duration // after which the client gives up; 0: it never does
}

// outcome is what has become of a request.
type outcome struct {
	isServed   bool // with a 200
	isRejected bool // by the circuit breakers
	took       time.Duration
	backend    string // the address of the last attempt
	sawSlow    bool   // the node's status has named a slow backend when the request ended

	attempts       int // that have reached a backend
	backupAttempts int // the part of attempts that has reached the backup
}

// newRoute returns a route with the default settings. Its backends are numbered from 0, and the backup comes last.
func newRoute(primaries int, hasBackup bool) proxy.UpstreamConfig {
	route := proxy.DefaultUpstreamConfig()
	route.Breaker = new(breaker.DefaultConfig())

	for number := range primaries {
		route.Upstreams = append(route.Upstreams, proxy.WeightedURL{URL: "http://" + addressOf(number)})
	}
	if hasBackup {
		backup := proxy.WeightedURL{URL: "http://" + addressOf(primaries), Backup: true}
		route.Upstreams = append(route.Upstreams, backup)
	}
	return route
}

// addressOf returns the address of the backend with this number.
func addressOf(backend int) string { return fmt.Sprintf("192.0.2.%d:80", backend+1) }

// withoutBreaker returns the scenario with breaker: off.
func (s scenario) withoutBreaker() scenario {
	s.route.Breaker = new(*s.route.Breaker)
	s.route.Breaker.IsOff = true
	return s
}

// finalStatus is what the nodes report after the last request. It has each backend once for each node.
type finalStatus struct {
	breakers          []breaker.Status
	backends          []pool.BackendStatus
	hasBreakerChanged bool // at any time, on any node
}

// run plays the scenario, and returns the outcome of each request.
func (s scenario) run(t *testing.T) (outcomes []outcome, final finalStatus) {
	outcomes = make([]outcome, len(s.requests))

	synctest.Test(t, func(t *testing.T) {
		sim := &simulation{scenario: s, t: t, start: time.Now(), outcomes: outcomes}
		sim.startBackends()
		nodes := sim.startNodes()[s.idleNodes:]
		startedAt := time.Now()

		// All clients share one round robin, as they do behind nginx. So strangers can leave a node without users for
		// several seconds.
		var clients sync.WaitGroup
		for index, r := range s.requests {
			time.Sleep(r.at - sim.elapsed())

			target := nodes[index%len(nodes)]
			if r.nodes != nil {
				target = nodes[r.nodes[index%len(r.nodes)]]
			}
			clients.Go(func() { sim.send(target, index) })
		}
		clients.Wait()

		for _, node := range nodes {
			final.breakers = append(final.breakers, node.Breakers()...)
			final.backends = append(final.backends, node.Statuses()...)
		}
		hasChanged := func(b breaker.Status) bool { return b.Since.After(startedAt) }
		final.hasBreakerChanged = slices.ContainsFunc(final.breakers, hasChanged)
	})
	return outcomes, final
}

// simulation is one run of a scenario.
type simulation struct {
	scenario

	t        *testing.T
	start    time.Time
	backends map[string]*backend // by address

	mu       sync.Mutex // guards outcomes, and the state of the backends
	outcomes []outcome
}

func (s *simulation) elapsed() time.Duration { return time.Since(s.start) }

// node is the part of a gateway that forwards requests, with one route.
type node struct {
	*proxy.Proxy
	route *proxy.Forwarder
}

// startNodes starts a cluster.
func (s *simulation) startNodes() (nodes []node) {
	var names []string
	for i := range clusterSize {
		names = append(names, fmt.Sprint("node", i))
	}

	for i, name := range names {
		p := proxy.New(pool.Options{
			Self:    name,
			Members: func() []string { return names },
			Rand:    newSharedRandom(s.seed, uint64(i)),
			Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
				return s.backends[address].dial(ctx)
			},
		})
		s.t.Cleanup(func() {
			p.Close()
			time.Sleep(time.Minute) // until fasthttp's cleaner of connections has ended
		})

		route := p.Forwarder("", s.route)
		p.Retain([]*proxy.Forwarder{route})
		nodes = append(nodes, node{Proxy: p, route: route})

		// If the timers of two nodes fired at the same instant, Go's scheduler would decide the result.
		time.Sleep(time.Microsecond)
	}

	s.startGossip(nodes)
	return nodes
}

// startGossip delivers each message of a node to all nodes, in order, after gossipDelay.
func (s *simulation) startGossip(nodes []node) {
	var mu sync.Mutex
	var queue [][]byte

	deliverOldest := func() {
		mu.Lock()
		message := queue[0]
		queue = queue[1:]
		mu.Unlock()

		for _, node := range nodes {
			if err := node.Merge(message); err != nil {
				s.t.Error(err)
			}
		}
	}

	for _, node := range nodes {
		node.SetBroadcast(func(message []byte) {
			mu.Lock()
			defer mu.Unlock()

			queue = append(queue, message)
			time.AfterFunc(gossipDelay+time.Duration(len(queue)), deliverOldest) // never two at the same instant
		})
	}
}

// send forwards one of the scenario's requests, and records its outcome.
func (s *simulation) send(n node, index int) {
	r := s.requests[index]
	exchange := &proxy.Exchange{
		Request:  &fasthttp.Request{},
		Response: &fasthttp.Response{},
		Path:     r.path,
	}
	exchange.Request.Header.SetMethod(r.method)
	exchange.Request.Header.Set(indexHeader, strconv.Itoa(index))
	exchange.Client.IP = r.client
	exchange.Client.LimitAddr = r.client

	// A client that gives up disconnects. The gateway knows no deadline.
	ctx, disconnect := context.WithCancel(s.t.Context())
	defer disconnect()
	if r.patience > 0 {
		defer time.AfterFunc(r.patience, disconnect).Stop()
	}

	began := time.Now()
	result, err := n.route.Forward(ctx, exchange)
	sawSlow := slices.ContainsFunc(n.Statuses(), func(b pool.BackendStatus) bool { return b.Slow != nil })

	s.mu.Lock()
	defer s.mu.Unlock()

	outcome := &s.outcomes[index]
	outcome.isServed = err == nil && result.Status == fasthttp.StatusOK
	outcome.isRejected = errors.Is(err, proxy.ErrCircuitOpen)
	outcome.took = time.Since(began)
	outcome.backend = result.Upstream
	outcome.sawSlow = sawSlow
}

// newSharedRandom returns a source of numbers in [0, 1) that is safe for concurrent use.
func newSharedRandom(seed, stream uint64) func() float64 {
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(seed, 100+stream))

	return func() float64 {
		mu.Lock()
		defer mu.Unlock()
		return random.Float64()
	}
}

// clientAddress returns one of the 65,536 addresses of a group of clients.
func clientAddress(group, number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(group), byte(number >> 8), byte(number)})
}

// poissonGap returns the time until the next request of independent clients.
func poissonGap(random *rand.Rand, perSecond float64) time.Duration {
	return time.Duration(random.ExpFloat64() / perSecond * float64(time.Second))
}
