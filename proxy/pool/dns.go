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
	// maxConcurrentLookups, with two queries each, stay below the 150 that dnsmasq forwards at a time.
	maxConcurrentLookups = 64
	// lookupBackoff limits the lookups that requests cause while a name does not resolve.
	lookupBackoff = 500 * time.Millisecond
	// slowLookup is the age at which a running lookup is overdue, see [Pool.LookupDueAt].
	slowLookup = 2 * time.Second
)

// dnsState is what a pool knows about its host name.
type dnsState struct {
	isStatic   bool          // the host is an IP address, or a proxy resolves it
	addresses  []netip.Addr  // of both families
	preferIPv6 bool          // false at first: servers often do not listen on the IPv6 addresses of their name
	running    chan struct{} // closed when the lookup ends; nil if none is running
	dueAt      time.Time     // when the running lookup becomes overdue
	err        error         // result of the last lookup
	endedAt    time.Time     // when the last lookup ended
}

// lookUpLocked starts a lookup in the background, unless one is running or none is needed.
func (p *Pool) lookUpLocked() {
	if p.dns.isStatic || p.dns.running != nil {
		return
	}
	if p.env.spawn(p.lookUp) {
		p.dns.running = make(chan struct{})
		p.dns.dueAt = time.Now().Add(slowLookup)
	}
}

func (p *Pool) lookUp() {
	env := p.env
	env.lookups <- struct{}{}
	// Only the resolver knows how long a lookup may take: it asks its second name server after 5 s.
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
		env.Log.Warn().Err(err).Str("upstream", p.Name).Int("kept", len(*p.Backends())).
			Msg("cannot resolve upstream, keeping last known addresses")
	}
	close(p.dns.running)
	p.dns.running, p.dns.err, p.dns.endedAt = nil, err, time.Now()
}

// resolveHost asks the resolver of the machine. The file /etc/hosts often lacks the IPv6 address of localhost, so curl
// and browsers add it too.
func resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	ips, err := dns.System(ctx, host)
	if host == "localhost" && err == nil {
		ips = append(ips, netip.IPv6Loopback())
	}
	return ips, err
}

// LookupError returns the error of the last lookup. It is nil before the first one has ended.
func (p *Pool) LookupError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dns.err
}

// LookupDueAt returns the time after which a request that has a backup should not wait for the latest lookup. If DNS is
// down, the resolver can take minutes to give up.
func (p *Pool) LookupDueAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dns.dueAt
}

// WaitResolved returns nil as soon as the pool has a backend. All callers share one lookup, and wait for the first one
// until ctx ends. After a lookup has failed, they get its error for a moment, and whenever the next one is overdue.
func (p *Pool) WaitResolved(ctx context.Context) error {
	var running chan struct{}
	var overdue <-chan time.Time

	p.mu.Lock()
	if len(*p.Backends()) == 0 && time.Since(p.dns.endedAt) >= lookupBackoff {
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
