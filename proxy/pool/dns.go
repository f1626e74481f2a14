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
	// lookupBackoff is the minimum time between a failed lookup and the next one that a request triggers.
	lookupBackoff = 500 * time.Millisecond
	// slowLookup is how long a lookup may run before requests with an alternative stop waiting for it, see
	// [Pool.LookupDueAt].
	slowLookup = 2 * time.Second
)

// dnsState is what a pool knows about its host.
type dnsState struct {
	addresses []netip.Addr // both IPv4 and IPv6
	isFailing bool         // the latest update had an error, apart from timeouts that this node's lag explains

	// preferIPv6 selects the address family if the name has both. It starts as false, because servers often do not
	// listen on the IPv6 addresses of their name. checkFamily switches it.
	preferIPv6 bool
}

// applyLookup updates the backends after DNS has answered or failed.
func (p *Pool) applyLookup() {
	p.mu.Lock()
	defer p.mu.Unlock()

	state := p.hostName.State()
	hasLostAddresses := len(state.Addrs) < len(p.dns.addresses)
	p.dns.addresses = state.Addrs
	p.updateBackendsLocked()

	// While the pool has addresses, nobody needs to hear of a timeout that this node has caused.
	dnsErr, isDNSError := errors.AsType[*net.DNSError](state.Err)
	hasTimedOut := isDNSError && dnsErr.IsTimeout
	if hasTimedOut && len(state.Addrs) > 0 && p.env.Lag.Explains(state.UpdatedAt.Sub(state.StartedAt)) {
		return
	}

	// Of several failures in a row, log only the first, and those that remove addresses.
	if state.Err != nil && (!p.dns.isFailing || hasLostAddresses) {
		p.env.Log.Warn().Err(state.Err).Str("upstream", p.Name).Int("kept", len(*p.Backends())).
			Msg("cannot resolve upstream")
	}
	p.dns.isFailing = state.Err != nil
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

// lookupState returns the state of the pool's host name, or the zero value if the pool needs no DNS.
func (p *Pool) lookupState() dns.State {
	if p.hostName == nil {
		return dns.State{}
	}
	return p.hostName.State()
}

// LookupError returns the error of the last lookup. It is nil until the first lookup has finished.
func (p *Pool) LookupError() error { return p.lookupState().Err }

// LookupDueAt returns the time at which the latest DNS lookup counts as overdue. A request that could go to a backup
// should stop waiting for the lookup then, because the resolver can take minutes to give up if DNS is down.
func (p *Pool) LookupDueAt() time.Time { return p.lookupState().StartedAt.Add(slowLookup) }

// WaitResolved returns nil as soon as the pool has a backend. If it has none, WaitResolved starts a lookup or joins the
// one that is running, and waits for it until ctx is done.
//
// If the previous lookup has failed, callers wait less. For lookupBackoff after the failure, they get its error at
// once. After that they wait for a new lookup, but only until [Pool.LookupDueAt], and then get the previous error.
func (p *Pool) WaitResolved(ctx context.Context) error {
	if len(*p.Backends()) > 0 {
		return nil
	}

	running := p.hostName.Refresh(lookupBackoff)

	var overdue <-chan time.Time
	if p.LookupError() != nil {
		overdue = time.After(time.Until(p.LookupDueAt()))
	}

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
