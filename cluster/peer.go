package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
)

const (
	tcpTimeout            = 3 * time.Second  // to connect to a member, and again to read its response
	antiEntropyInterval   = 15 * time.Second // between two push/pull exchanges of full states
	nameReclaimTime       = time.Millisecond // a failed member may return with another address after this time
	leaveTimeout          = 5 * time.Second
	leaveBroadcastTimeout = time.Second
	gossipInterval        = 100 * time.Millisecond // between two rounds of gossip
	maxName               = 255                    // bytes
	maxVersion            = 56                     // bytes; escaped as JSON, it must fit into 512 bytes of metadata
)

// Options configure a [Peer].
type Options struct {
	Config Config

	// Name identifies this node, in 1 to 255 bytes. It must be different after each start of the process, because
	// members reject a known name with a different address.
	Name string

	// Version is the version of the program, which the other members see. At most 56 bytes.
	Version string

	Log zerolog.Logger

	// Registerer receives the metrics. If it is nil, they are not registered.
	Registerer prometheus.Registerer

	// Now returns the current time. The default is [time.Now].
	Now func() time.Time

	// Transport replaces the port and its encryption. If it is nil, the node uses TCP on Config.Bind.
	Transport memberlist.Transport

	tune   func(*memberlist.Config) // shortens the timeouts of memberlist in tests
	rejoin time.Duration            // time between two attempts to join; the default is rejoinInterval
}

// Peer is this node's membership in the cluster. Its methods are safe for concurrent use, and may be called before
// Join. After Leave it sends and receives nothing, and Members keeps its last result.
type Peer struct {
	options Options
	started time.Time
	log     zerolog.Logger
	// limitedLog is for events that other nodes can cause. It writes a limited number of lines.
	limitedLog zerolog.Logger
	metrics    *metrics
	rejections *rejections
	metaMu     sync.Mutex // held while the metadata is published

	instance atomic.Pointer[instance] // nil in a cluster of one without sockets
	rebindMu sync.Mutex               // held while the node changes its address
	// needsRebind is true while there is no running instance: rebind has closed the old one, and the new one has not
	// started yet or has failed to start.
	needsRebind atomic.Bool
	wasReached  atomic.Bool // a probe or its response has arrived since the last check, see watchReachability
	keys        transport.Keyring
	table       *memberTable
	topics      topics
	inbox       inbox
	joiner      *joiner

	lifecycle
}

// lifecycle stops the goroutines of a [Peer].
type lifecycle struct {
	ctx     context.Context // canceled when Leave begins
	stop    context.CancelFunc
	workers sync.WaitGroup

	leaveOnce sync.Once
	leaveErr  error

	lifecycleMu sync.Mutex // guards the fields below
	joining     bool
	left        bool
}

// New opens the gossip port. It does not contact other nodes before [Peer.Join]. If Config.Bind is empty, there are
// no sockets and the Peer is a cluster of one. The caller must call [Peer.Leave].
func New(o Options) (*Peer, error) {
	if err := o.check(); err != nil {
		return nil, err
	}

	p := newPeer(o)
	if o.Config.Bind != "" || o.Transport != nil {
		if err := p.open(); err != nil {
			p.stop()
			return nil, err
		}
	}

	p.registerGauges(o.Registerer)
	return p, nil
}

func (o Options) check() error {
	var errs []error
	if o.Name == "" || len(o.Name) > maxName {
		errs = append(errs, fmt.Errorf("name must be 1 to %d bytes, got %d", maxName, len(o.Name)))
	}
	if len(o.Version) > maxVersion {
		errs = append(errs, fmt.Errorf("version must be at most %d bytes, got %d", maxVersion, len(o.Version)))
	}
	if err := o.Config.Validate(); err != nil {
		errs = append(errs, fmt.Errorf("invalid cluster config: %w", err))
	}
	return errors.Join(errs...)
}

func newPeer(o Options) *Peer {
	now := o.Now
	if now == nil {
		now = time.Now
	}

	started := now()
	metrics := newMetrics(o.Registerer)
	p := &Peer{
		options:    o,
		started:    started,
		log:        o.Log,
		limitedLog: rateLimitedLogger(o.Log),
		metrics:    metrics,
		rejections: newRejections(o.Log, metrics.rejected),
		table:      newMemberTable(Member{Name: o.Name, Version: o.Version, Self: true, Since: started}, now),
		topics:     topics{byName: make(map[string]subscriber)},
		inbox:      inbox{messages: make(chan []byte, inboxSize)},
	}
	p.ctx, p.stop = context.WithCancel(context.Background())

	p.Handle(leaveTopic, func(name []byte) error {
		p.table.markLeaving(string(name))
		return nil
	})
	p.Handle(metaTopic, p.receiveMeta)

	p.joiner = newJoiner(p)
	return p
}

// Name returns the name of this node.
func (p *Peer) Name() string { return p.options.Name }

// Addr returns the ip:port that this node advertises, or "" without sockets. It can change if the address is detected
// automatically.
func (p *Peer) Addr() string {
	if s := p.instance.Load(); s != nil {
		return s.addr
	}
	return ""
}

// Members returns the live members sorted by name, including this node. Members that are suspected to have failed are
// included. The caller may modify the slice.
func (p *Peer) Members() []Member { return p.table.members() }

// Names returns the names of the live members. It costs one atomic load, and the caller must not modify the slice.
func (p *Peer) Names() []string { return p.table.current.Load().names }

// Size returns the number of live members, at least 1. It costs one atomic load.
func (p *Peer) Size() int { return p.table.size() }

// Expected returns how many nodes should be serving requests, including this one. That is the number of live members or
// the number of nodes behind [Config.Join], whichever is larger, because this node may have lost its connection to some
// of them. Nodes that have announced their shutdown do not count. For example, if the join list has five nodes, of
// which one is isolated and two have been stopped, the result is 3. It costs one atomic load.
func (p *Peer) Expected() int { return p.table.current.Load().expected }

// Departed returns how many members have left gracefully since this node started. It costs one atomic load.
func (p *Peer) Departed() int { return p.table.current.Load().departed }

// WithoutRedis returns how many other members have [Meta.WithoutRedis] set. It costs one atomic load.
func (p *Peer) WithoutRedis() int { return p.table.current.Load().withoutRedis }

// HealthScore returns 0 while this node's probes succeed and nobody suspects it, and otherwise 1. A node that
// stays at 1 is probably overloaded or has a bad network.
func (p *Peer) HealthScore() int {
	s := p.instance.Load()
	if s == nil {
		return 0
	}
	return s.list.GetHealthScore()
}

// Leave announces to the other members that this node is leaving, sends the queued messages, closes the sockets and
// waits for all goroutines. It takes at most five seconds, or until the deadline of ctx. If that is too short, it
// returns an error and closes the sockets anyway; the other members then detect a failed node. Further calls return the
// first result.
func (p *Peer) Leave(ctx context.Context) error {
	p.leaveOnce.Do(func() { p.leaveErr = p.shutdown(ctx) })
	return p.leaveErr
}

func (p *Peer) shutdown(ctx context.Context) error {
	p.lifecycleMu.Lock()
	p.left = true
	p.lifecycleMu.Unlock()

	if ctx.Err() == nil {
		p.Send(p.Names(), leaveTopic, []byte(p.Name()))
	}
	p.stop()

	p.rebindMu.Lock() // waits for an address change in progress
	defer p.rebindMu.Unlock()

	s := p.instance.Load()
	if s == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	errs := []error{p.broadcastLeave(ctx, s), p.waitForWorkers(ctx)}
	if err := s.list.Shutdown(); err != nil {
		errs = append(errs, fmt.Errorf("cannot close gossip: %w", err))
	}
	return errors.Join(errs...)
}

// broadcastLeave gossips memberlist's leave message, and waits until a member has received it, or until the timeout. A
// timeout is not an error, because there is no receiver when the whole cluster stops. It must not run after Shutdown,
// which would make memberlist panic.
func (p *Peer) broadcastLeave(ctx context.Context, s *instance) error {
	if p.needsRebind.Load() {
		return nil // the instance is already shut down
	}

	deadline, _ := ctx.Deadline()
	timeout := min(time.Until(deadline), leaveBroadcastTimeout)
	if ctx.Err() != nil || timeout <= 0 { // memberlist would take 0 as no timeout
		return fmt.Errorf("cannot announce leave: %w", cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}

	if err := s.list.Leave(timeout); err != nil {
		p.log.Debug().Err(err).Int64("waited_ms", timeout.Milliseconds()).
			Msg("leave message was not acknowledged by any peer")
	}
	return nil
}

func (p *Peer) waitForWorkers(ctx context.Context) error {
	done := make(chan struct{})
	go func() {
		p.workers.Wait()
		close(done)
	}()

	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("cannot finish the calls to nodes: %w", ctx.Err())
	}
}
