package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

const (
	// rejoinInterval is the usual time between two attempts to join.
	rejoinInterval = 15 * time.Second
	// retryInterval replaces rejoinInterval while an address does not respond, as during a partition.
	retryInterval = 5 * time.Second
	// initialRetryInterval is the first interval, which then doubles up to rejoinInterval. It is short because DNS may
	// not be ready at startup.
	initialRetryInterval = time.Second
	// joinTimeout is how long Join waits. The attempts continue in the background.
	joinTimeout = 5 * time.Second
	// lookupTimeout is how long one attempt to join waits for DNS. A slower lookup continues in the background, and the
	// next attempt can use its result.
	lookupTimeout = 3 * time.Second
	// staleDNSDelay is how long an attempt waits for DNS before it uses the previous addresses of a name.
	staleDNSDelay = 2 * time.Second
	// startupTime is the time after this node's start in which failures are expected: peers may still be starting.
	startupTime = 30 * time.Second
	// maxJoining is how many addresses are contacted concurrently.
	maxJoining = 8
)

// Join contacts the configured peers. It returns after the first attempt, after five seconds, or when ctx is canceled.
//
// Joining then continues in the background. Every 15 seconds, and more often at startup and while a peer does not
// respond, the node looks up the names again and contacts every address that is not a member. It also contacts members
// that were lost within the last hour. If this machine's address changes, the next attempt begins within a second.
//
// Further calls only wait for the first attempt. After Leave, Join does nothing.
func (p *Peer) Join(ctx context.Context) {
	if p.instance.Load() == nil || !p.startJoining() {
		return
	}

	timeout := time.NewTimer(joinTimeout)
	defer timeout.Stop()
	select {
	case <-p.joiner.tried:
	case <-timeout.C:
	case <-ctx.Done():
	case <-p.ctx.Done():
	}
}

// WaitForSync waits until this node has the cluster's shared state: another member has sent its full state, and the
// first attempt to contact all other peers has finished. One member's state is not enough, because that member may have
// just started too. WaitForSync returns early if ctx is canceled, and does not wait if all configured names resolve to
// this node.
func (p *Peer) WaitForSync(ctx context.Context) {
	if p.instance.Load() == nil {
		return
	}

	for _, done := range []chan struct{}{p.joiner.synced, p.joiner.tried} {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// HasSynced reports whether another member has sent its full state since this node started, or there are no other nodes
// to wait for.
func (p *Peer) HasSynced() bool {
	select {
	case <-p.joiner.synced:
		return true
	default:
		return p.instance.Load() == nil
	}
}

// startJoining starts the joiner unless it is already running. It returns false after Leave.
func (p *Peer) startJoining() bool {
	p.lifecycleMu.Lock()
	defer p.lifecycleMu.Unlock()

	if p.left {
		return false
	}
	if !p.joining {
		p.joining = true
		p.workers.Go(p.joiner.run)
	}
	return true
}

// joiner contacts nodes that are not in the cluster yet.
type joiner struct {
	p         *Peer
	peers     []string // host:port
	interval  time.Duration
	resolver  *dns.Resolver
	tried     chan struct{} // closed after the first attempt
	synced    chan struct{} // closed when another member has sent its state, or there is none
	setSynced func()        // closes synced; can be called more than once

	mu      sync.Mutex      // guards failing
	failing map[string]bool // peers whose last attempt failed; the value says whether a warning was logged
}

func newJoiner(p *Peer) *joiner {
	j := &joiner{
		p:        p,
		peers:    p.options.Config.Join,
		interval: cmp.Or(p.options.rejoin, rejoinInterval),
		tried:    make(chan struct{}),
		synced:   make(chan struct{}),
		failing:  make(map[string]bool),
		resolver: dns.NewResolver(dns.Options{Lookup: dns.System, StaleDelay: staleDNSDelay}),
	}
	j.setSynced = sync.OnceFunc(func() { close(j.synced) })
	return j
}

// run makes attempts to join until Leave begins.
func (j *joiner) run() {
	defer j.resolver.Close()

	p := j.p
	j.joinOnce(p.ctx)
	close(j.tried)

	wait := min(initialRetryInterval, j.interval)
	for j.sleep(wait) {
		complete := j.joinOnce(p.ctx)

		wait = min(2*wait, j.interval)
		if !complete {
			wait = min(wait, retryInterval)
		}
		if p.advertisedAddrGone() {
			wait = min(wait, initialRetryInterval)
		}
	}
}

// sleep waits until the next attempt, or until this machine loses its advertised address. It returns false after Leave.
func (j *joiner) sleep(d time.Duration) bool {
	next := time.NewTimer(d)
	defer next.Stop()
	check := time.NewTicker(initialRetryInterval)
	defer check.Stop()

	for {
		select {
		case <-j.p.ctx.Done():
			return false
		case <-next.C:
			return true
		case <-check.C:
			if j.p.advertisedAddrGone() {
				return true
			}
		}
	}
}

// joinOnce makes one attempt to join. The first attempt contacts all peers, and later ones only the peers that are not
// members. It returns false if one of them cannot be joined.
func (j *joiner) joinOnce(ctx context.Context) (complete bool) {
	peers, allResolved := j.resolvePeers(ctx)
	if err := j.p.checkAdvertisedAddr(ctx, peers, allResolved); err != nil {
		j.p.log.Error().Err(err).Msg("cannot listen on the new address, retrying")
	}
	if j.p.advertisedAddrGone() {
		return false // the other members could not reach this node
	}

	var attempts sync.WaitGroup
	var failed atomic.Bool
	permits := make(chan struct{}, maxJoining)
	list := j.p.instance.Load().list
	unjoined := j.unjoinedPeers(peers)
	for _, addr := range unjoined {
		select {
		case permits <- struct{}{}:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			break
		}

		attempts.Go(func() {
			defer func() { <-permits }()
			_, err := list.Join([]string{addr})
			j.recordResult(addr, err)
			if err != nil {
				failed.Store(true)
			}
		})
	}
	attempts.Wait()

	stillFailing := j.pruneFailures(unjoined)
	if stillFailing == 0 {
		j.setSynced() // this node has joined all others, or there are none
	}
	return !failed.Load()
}

// pruneFailures deletes the entries in j.failing for addresses that the last attempt did not contact, for example
// because they have become members or left DNS. It keeps the failed lookups of configured names, and returns how many
// entries remain.
func (j *joiner) pruneFailures(contacted []string) (failing int) {
	j.mu.Lock()
	defer j.mu.Unlock()

	maps.DeleteFunc(j.failing, func(peer string, _ bool) bool {
		isConfiguredName := !isAddr(peer) && slices.Contains(j.peers, peer)
		return !slices.Contains(contacted, peer) && !isConfiguredName
	})
	return len(j.failing)
}

// unjoinedPeers returns the addresses to contact: the peers and the lost members, except for this node. After the first
// attempt, it also leaves out current members.
func (j *joiner) unjoinedPeers(peers []netip.AddrPort) []string {
	out := j.others(append(j.p.table.lostAddrs(), peers...))
	select {
	case <-j.tried:
		return slices.DeleteFunc(out, j.p.table.knows)
	default:
		// The first attempt also contacts current members, to get their shared state. This node may know of them only
		// through a member that contacted it first, which sent their addresses but not their states.
		return out
	}
}

// resolvePeers returns the addresses behind the configured names.
func (j *joiner) resolvePeers(ctx context.Context) (addrs []netip.AddrPort, allResolved bool) {
	found := make([][]netip.AddrPort, len(j.peers))
	errs := make([]error, len(j.peers))

	var lookups sync.WaitGroup
	for i, peer := range j.peers {
		if peer != "" {
			lookups.Go(func() { found[i], errs[i] = lookup(ctx, peer, j.resolver.Lookup) })
		}
	}
	lookups.Wait()
	if ctx.Err() != nil {
		return nil, false
	}

	for i, peer := range j.peers {
		// Record the lookup result only for host names. A literal ip:port always resolves, and recording that success
		// would erase its last failure to join, which has the same key. Each further failure would then be logged as
		// the first.
		if !isAddr(peer) {
			j.recordResult(peer, errs[i])
		}
	}

	addrs = slices.Concat(found...)
	allResolved = cmp.Or(errs...) == nil
	j.p.table.setJoinAddrs(j.others(addrs), allResolved)
	return addrs, allResolved
}

// others returns the addresses that do not belong to this node, deduplicated.
func (j *joiner) others(addrs []netip.AddrPort) []string {
	local := j.p.instance.Load().local.withInterfaces()
	var out []string
	for _, addr := range addrs {
		if !local.has(addr) {
			out = append(out, addr.String())
		}
	}

	slices.Sort(out)
	return slices.Compact(out)
}

// recordResult records the result of contacting or looking up a peer, and counts and logs a failure. The first failure
// is logged at info level during startupTime, and the first one after that time as a warning. Repeated failures are
// logged at debug level.
func (j *joiner) recordResult(peer string, err error) {
	isStarting := j.p.table.now().Sub(j.p.started) < startupTime

	j.mu.Lock()
	hasWarned, failedBefore := j.failing[peer]
	if err != nil {
		j.failing[peer] = !isStarting
	} else {
		delete(j.failing, peer)
	}
	j.mu.Unlock()
	if err == nil {
		return
	}

	j.p.metrics.joinFailures.Inc()
	level := zerolog.DebugLevel
	switch {
	case !isStarting && !hasWarned:
		level = zerolog.WarnLevel
	case !failedBefore:
		level = zerolog.InfoLevel
	}
	j.p.log.WithLevel(level).Err(err).Str("peer", peer).Msg("cannot join peer, retrying")
}

// isAddr reports whether a peer is an ip:port, and not a name.
func isAddr(peer string) bool {
	_, err := netip.ParseAddrPort(peer)
	return err == nil
}

// lookup returns all addresses of a host:port. After a partial answer, it returns the confirmed ones with the error.
func lookup(ctx context.Context, peer string, resolve dns.LookupFunc) ([]netip.AddrPort, error) {
	host, port, err := splitPeer(peer)
	if err != nil {
		return nil, fmt.Errorf("cannot split %q: %w", peer, err)
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.AddrPort{netip.AddrPortFrom(ip.Unmap(), port)}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := resolve(ctx, host)
	if err != nil {
		ips = dns.Answered(err)
		err = fmt.Errorf("cannot look up %q: %w", host, err)
	}

	out := make([]netip.AddrPort, 0, len(ips))
	for _, ip := range ips {
		out = append(out, netip.AddrPortFrom(ip.Unmap(), port))
	}
	return out, err
}
