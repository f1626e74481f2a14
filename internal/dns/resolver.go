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
// # Old addresses
//
// A failed lookup keeps the last known addresses, so that an outage of DNS loses nothing. But the name may instead be
// gone, and its addresses given to another service. They are removed in two cases:
//
//  1. All of them, if DNS has answered "no such host" twice in a row, some seconds apart.
//  2. A private address, if lookups fail or hang and its reverse name has changed. Docker passes the query for a
//     stopped container on to another name server, so the result can be a timeout or SERVFAIL. But it does say which
//     container has an address now.
//
// # Partial answers
//
// A lookup sends an A and an AAAA query for each search domain, and Go's resolver skips those that fail. So a lost
// query could leave only addresses without a route, or a wildcard's addresses from a later search domain. Therefore a
// lookup counts as failed if it lacks a previous address, and the query that had returned this address is lost or gets
// an error. Other queries may fail, because some networks never answer AAAA, or never answer for one of their search
// domains.
//
// # Trade-offs
//
// The first lookup has nothing to compare with, and accepts a partial answer. So does every lookup that goes through
// the C library, as on macOS.
//
// A new owner can be reached for some seconds, and for as long as lookups fail and no reverse lookup names it. Dropping
// an address when a connection fails would not prevent that, because the owner can change between two requests. It
// would also cut off a server that restarts during an outage of DNS. [Options.DistrustAfterDialError] accepts that.
package dns

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"
)

// These constants limit the concurrent lookups of a resolver. A lookup sends two queries (A and AAAA) and a reverse
// lookup one, and dnsmasq forwards at most 150 queries at a time.
const (
	maxLookups        = 64
	maxReverseLookups = 16
)

// recentUse is how long after a call of [Resolver.Lookup] its name counts as in use.
const recentUse = time.Minute

// LookupFunc returns the addresses of a host name.
type LookupFunc func(ctx context.Context, host string) ([]netip.Addr, error)

// ReverseFunc returns the names of an IP address.
type ReverseFunc func(ctx context.Context, ip string) ([]string, error)

// Options configure a [Resolver].
type Options struct {
	// Lookup asks DNS for the addresses of a name.
	Lookup LookupFunc
	// Reverse asks DNS for the names of an address. If it is nil, new owners are not noticed.
	Reverse ReverseFunc
	// StaleDelay is how long [Resolver.Lookup] waits for DNS before it returns the previous addresses.
	StaleDelay time.Duration
	// DistrustAfterDialError makes [Resolver.Dialer] stop using the previous addresses for a port once connecting to it
	// has failed, until a lookup succeeds. It is for a client that reconnects at once and begins with its password, so
	// that a new owner would get the password before it is noticed.
	DistrustAfterDialError bool
}

// Resolver runs the lookups of a group of names. It is safe for concurrent use.
type Resolver struct {
	options Options

	// These channels have a value for each running lookup.
	lookups        chan struct{}
	reverseLookups chan struct{}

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
		options:        o,
		lookups:        make(chan struct{}, maxLookups),
		reverseLookups: make(chan struct{}, maxReverseLookups),
		shared:         map[string]*Name{},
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
		r.sharedName(host).Refresh(0)
	}
}

// Lookup returns the addresses of a host name, which the caller must not modify. If ctx is done first, the lookup
// continues for the next caller. If the lookup fails, it returns the error and the last known addresses, if any.
//
// The resolver keeps the name until it is closed, so do not use Lookup for names that clients choose.
func (r *Resolver) Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	const mayUsePrevious = true
	return r.lookUp(ctx, r.sharedName(host), mayUsePrevious)
}

// lookUp implements Lookup. Unless mayUsePrevious is set, it returns addresses only after a successful lookup.
func (r *Resolver) lookUp(ctx context.Context, name *Name, mayUsePrevious bool) ([]netip.Addr, error) {
	name.markUsed()
	done := name.Refresh(0)
	if done == nil {
		return nil, net.ErrClosed
	}

	var late <-chan time.Time
	if previous := name.State(); len(previous.Addrs) > 0 && mayUsePrevious {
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
		return nil, &net.DNSError{Name: name.host, Err: "no answer yet", UnwrapErr: ctx.Err(), IsTimeout: true}
	}

	state := name.State()
	if state.Err != nil && !mayUsePrevious {
		return nil, state.Err
	}
	return state.Addrs, state.Err
}

// Unresolved returns the state of each name that does not resolve, by host. It has only the names that
// [Resolver.Lookup] was recently asked for, or that have a connection from [Resolver.CloseWhenGone].
func (r *Resolver) Unresolved() map[string]State {
	r.mu.Lock()
	names := maps.Clone(r.shared)
	r.mu.Unlock()

	unresolved := map[string]State{}
	for host, name := range names {
		if state := name.State(); state.Err != nil && name.isInUse() {
			unresolved[host] = state
		}
	}
	return unresolved
}
