// Package dns resolves host names for callers whose deadlines are shorter than a DNS lookup can take.
//
// A successful lookup can take a long time: a resolver asks its second name server only after 5 s, and repeats that for
// each search domain. If the caller's deadline canceled the lookup, no attempt would ever get that far. So a [Resolver]
// finishes lookups in the background. While a lookup is slow, callers get the previous answer, as with the client
// response timer of RFC 8767.
//
// A failed lookup keeps the last known addresses. That includes "no such host", which a resolver with search domains
// can also report during an outage.
//
// It repeats each lookup every 5 s, so that the previous answer is as fresh as one from a cache with that TTL.
// Freshness matters because connections are long-lived: one that is opened to an outdated address could stay in use for
// weeks.
//
// Names are never evicted, so do not use it for names that clients choose.
package dns

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// refreshInterval is the time between the background lookups of a name.
const refreshInterval = 5 * time.Second

// LookupFunc returns the addresses of a host name.
type LookupFunc func(ctx context.Context, host string) ([]netip.Addr, error)

// System asks the machine's resolver, whose own timeouts limit the lookup.
func System(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

// Resolver runs at most one lookup per name at a time. It is safe for concurrent use.
type Resolver struct {
	resolve    LookupFunc
	staleDelay time.Duration

	ctx     context.Context // canceled by Close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu     sync.Mutex
	latest map[string]*lookup // by host name
}

type answer struct {
	addrs []netip.Addr // from the last successful lookup, even if err is set
	err   error
}

type lookup struct {
	previous answer    // zero for the first lookup of a name
	lateAt   time.Time // when callers stop waiting for this lookup, and use the previous addresses

	done   chan struct{}
	answer answer // valid once done is closed
}

// NewResolver returns a resolver that must be closed. staleDelay is how long a lookup may take before callers get the
// addresses of the previous one.
func NewResolver(resolve LookupFunc, staleDelay time.Duration) *Resolver {
	r := &Resolver{resolve: resolve, staleDelay: staleDelay, latest: map[string]*lookup{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// Close cancels the running lookups and waits for them.
func (r *Resolver) Close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()

	r.running.Wait()
}

// Prefetch starts a lookup, so that the first caller of [Resolver.Lookup] need not wait for a slow one.
func (r *Resolver) Prefetch(host string) {
	if net.ParseIP(host) == nil {
		r.startOrJoin(host)
	}
}

// Lookup returns the addresses of a host name, which the caller must not modify. If ctx is done first, the lookup
// continues for the next caller. If the lookup fails, it returns the error and the last known addresses, if any.
func (r *Resolver) Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	current := r.startOrJoin(host)
	if current == nil {
		return nil, net.ErrClosed
	}

	var late <-chan time.Time
	if len(current.previous.addrs) > 0 {
		late = time.After(time.Until(current.lateAt))
	}

	select {
	case <-current.done:
		return current.answer.addrs, current.answer.err
	case <-late:
		return current.previous.addrs, current.previous.err
	case <-ctx.Done():
	}

	// The caller has given up. If the previous lookup failed, return its error instead of a timeout. Otherwise, with
	// slow DNS, callers would only ever see timeouts, and never learn that the name does not exist.
	if current.previous.err != nil {
		return nil, current.previous.err
	}
	return nil, &net.DNSError{Name: host, Err: "no answer yet", UnwrapErr: ctx.Err(), IsTimeout: true}
}

// startOrJoin returns the running lookup of a name, and starts one if there is none. After Close, it returns nil.
func (r *Resolver) startOrJoin(host string) *lookup {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.ctx.Err() != nil {
		return nil
	}

	var previous answer
	if latest := r.latest[host]; latest != nil {
		select {
		case <-latest.done:
			previous = latest.answer
		default:
			return latest
		}
	} else {
		r.running.Go(func() { r.refresh(host) })
	}

	next := &lookup{previous: previous, lateAt: time.Now().Add(r.staleDelay), done: make(chan struct{})}
	r.latest[host] = next
	r.running.Go(func() {
		next.answer.addrs, next.answer.err = r.resolve(r.ctx, host)
		if next.answer.err != nil {
			next.answer.addrs = previous.addrs
		}
		close(next.done)
	})
	return next
}

// refresh looks up a name periodically, until Close.
func (r *Resolver) refresh(host string) {
	for deadline.Sleep(r.ctx, refreshInterval) {
		r.startOrJoin(host)
	}
}
