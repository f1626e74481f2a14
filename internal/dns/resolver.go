// Package dns keeps the addresses of host names current, for callers whose deadlines are shorter than a DNS lookup can
// take.
//
// A successful lookup can take a long time: a resolver asks its second name server only after 5 s, and repeats that for
// each search domain. If the caller's deadline canceled the lookup, no attempt would ever get that far. So a [Name]
// finishes lookups in the background. While a lookup is slow, callers get the previous answer, as with the client
// response timer of RFC 8767.
//
// It repeats each lookup every 5 s, so that the previous answer is as fresh as one from a cache with that TTL.
// Freshness matters because connections are long-lived: one that is opened to an outdated address could stay in use for
// weeks.
//
// A failed lookup keeps the last known addresses. That includes "no such host", which a resolver with search domains
// can also report during an outage.
package dns

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

// maxLookups limits the concurrent lookups of a resolver. Each lookup sends two queries (A and AAAA), and dnsmasq
// forwards at most 150 queries at a time.
const maxLookups = 64

// LookupFunc returns the addresses of a host name.
type LookupFunc func(ctx context.Context, host string) ([]netip.Addr, error)

// System asks the machine's resolver, whose own timeouts limit the lookup.
func System(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

// Options configure a [Resolver].
type Options struct {
	// Lookup asks DNS for the addresses of a name.
	Lookup LookupFunc
	// StaleDelay is how long [Resolver.Lookup] waits for DNS before it returns the previous addresses.
	StaleDelay time.Duration
}

// Resolver runs the lookups of a group of names. It is safe for concurrent use.
type Resolver struct {
	options Options
	lookups chan struct{} // has a value for each running lookup

	ctx     context.Context // canceled by Close
	cancel  context.CancelFunc
	spawnMu sync.Mutex // keeps spawn from racing with the cancellation of ctx
	spawned sync.WaitGroup

	mu     sync.Mutex
	shared map[string]*Name // the names that Lookup and Prefetch have been asked for
}

// NewResolver returns a resolver that must be closed.
func NewResolver(o Options) *Resolver {
	r := &Resolver{
		options: o,
		lookups: make(chan struct{}, maxLookups),
		shared:  map[string]*Name{},
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// Close cancels the running lookups and waits for them.
func (r *Resolver) Close() {
	r.spawnMu.Lock()
	r.cancel()
	r.spawnMu.Unlock()

	r.spawned.Wait()
}

// spawn runs f in a goroutine that Close waits for. It returns false after Close.
func (r *Resolver) spawn(f func()) bool {
	r.spawnMu.Lock()
	defer r.spawnMu.Unlock()

	if r.ctx.Err() != nil {
		return false
	}
	r.spawned.Go(f)
	return true
}

// sharedName returns the name that all callers of Lookup share for a host.
func (r *Resolver) sharedName(host string) *Name {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.shared[host] == nil {
		r.shared[host] = r.Watch(host, func() {})
	}
	return r.shared[host]
}

// Prefetch starts a lookup, so that the first caller of [Resolver.Lookup] need not wait for a slow one.
func (r *Resolver) Prefetch(host string) {
	if net.ParseIP(host) == nil {
		r.sharedName(host).Refresh()
	}
}

// Lookup returns the addresses of a host name, which the caller must not modify. If ctx is done first, the lookup
// continues for the next caller. If the lookup fails, it returns the error and the last known addresses, if any.
//
// The resolver keeps the name until it is closed, so do not use Lookup for names that clients choose.
func (r *Resolver) Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	name := r.sharedName(host)
	done := name.Refresh()
	if done == nil {
		return nil, net.ErrClosed
	}

	var late <-chan time.Time
	if previous := name.State(); len(previous.Addrs) > 0 {
		late = time.After(time.Until(previous.StartedAt.Add(r.options.StaleDelay)))
	}

	select {
	case <-done:
	case <-late:
	case <-ctx.Done():
		// The caller has given up. If the previous lookup failed, return its error instead of a timeout. Otherwise,
		// with slow DNS, callers would only ever see timeouts, and never learn that the name does not exist.
		if err := name.State().Err; err != nil {
			return nil, err
		}
		return nil, &net.DNSError{Name: host, Err: "no answer yet", UnwrapErr: ctx.Err(), IsTimeout: true}
	}

	state := name.State()
	return state.Addrs, state.Err
}
