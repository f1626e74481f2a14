package pool

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

const (
	// ResolveInterval is the time between the lookups of a name.
	ResolveInterval = 5 * time.Second
	// maxConcurrentLookups limits the concurrent DNS lookups of all pools together. Each lookup sends two queries (A
	// and AAAA), and dnsmasq forwards at most 150 queries at a time.
	maxConcurrentLookups = 64
	// lookupBackoff is the minimum time between a failed lookup and the next one that a request triggers.
	lookupBackoff = 500 * time.Millisecond
	// slowLookup is how long a lookup may run before requests with an alternative stop waiting for it, see
	// [Pool.LookupDueAt].
	slowLookup = 2 * time.Second
)

// dnsState is what a pool knows about its host name.
type dnsState struct {
	isStatic  bool         // the host is an IP address, or a proxy resolves it
	addresses []netip.Addr // both IPv4 and IPv6

	// preferIPv6 selects the address family if the name has both. It starts as false, because servers often do not
	// listen on the IPv6 addresses of their name. checkFamily switches it.
	preferIPv6 bool

	running    chan struct{} // closed when the current lookup finishes; nil if none is running
	dueAt      time.Time     // the start of the latest lookup plus slowLookup
	err        error         // the error of the last lookup
	finishedAt time.Time     // when the last lookup finished
}

// lookUpLocked starts a lookup in the background, unless one is running or none is needed.
func (p *Pool) lookUpLocked() {
	if p.dns.isStatic || p.dns.running != nil {
		return
	}

	hasStarted := p.env.spawn(p.lookUp)
	if hasStarted {
		p.dns.running = make(chan struct{})
		p.dns.dueAt = time.Now().Add(slowLookup)
	}
}

// lookUp resolves the pool's host and updates its backends. If the lookup fails, the previous addresses stay in use.
func (p *Pool) lookUp() {
	env := p.env

	// The lookup gets no timeout of its own, because that could cut off the resolver's retries. For example, the
	// resolver only asks its second name server after 5 s.
	env.lookups <- struct{}{}
	ips, err := env.Resolve(env.ctx, p.Address.Host)
	<-env.lookups
	if err == nil && len(ips) == 0 {
		err = errors.New("no addresses found")
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if err == nil {
		p.dns.addresses = ips
		p.updateBackendsLocked()
	} else if p.dns.err == nil && env.ctx.Err() == nil {
		// Only the first failure in a row is logged, and none during shutdown.
		env.Log.Warn().Err(err).Str("upstream", p.Name).Int("kept", len(*p.Backends())).
			Msg("cannot resolve upstream, keeping last known addresses")
	}

	close(p.dns.running)
	p.dns.running = nil
	p.dns.err = err
	p.dns.finishedAt = time.Now()
}

// resolveHost asks the system's resolver. For localhost it adds ::1, as curl and browsers do, because /etc/hosts often
// lacks that address.
func resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	ips, err := dns.System(ctx, host)
	if host == "localhost" && err == nil {
		ips = append(ips, netip.IPv6Loopback())
	}
	return ips, err
}

// LookupError returns the error of the last lookup. It is nil until the first lookup has finished.
func (p *Pool) LookupError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dns.err
}

// LookupDueAt returns the time at which the latest DNS lookup counts as overdue. A request that could go to a backup
// should stop waiting for the lookup then, because the resolver can take minutes to give up if DNS is down.
func (p *Pool) LookupDueAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dns.dueAt
}

// WaitResolved returns nil as soon as the pool has a backend. If it has none, WaitResolved starts a lookup or joins the
// one that is running, and waits for it until ctx is done.
//
// If the previous lookup has failed, callers wait less. For lookupBackoff after the failure, they get its error at
// once. After that they wait for a new lookup, but only until [Pool.LookupDueAt], and then get the previous error.
func (p *Pool) WaitResolved(ctx context.Context) error {
	var running chan struct{}
	var overdue <-chan time.Time

	p.mu.Lock()
	if len(*p.Backends()) == 0 && time.Since(p.dns.finishedAt) >= lookupBackoff {
		p.lookUpLocked()
		running = p.dns.running
	}
	if p.dns.err != nil {
		overdue = time.After(time.Until(p.dns.dueAt))
	}
	p.mu.Unlock()

	if running != nil {
		select {
		case <-running:
		case <-overdue:
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	if len(*p.Backends()) > 0 {
		return nil
	}
	return cmp.Or(p.LookupError(), net.ErrClosed) // without an error, the pool was closed
}
