package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// lookupBackoff limits DNS lookups while a name does not resolve.
const lookupBackoff = 500 * time.Millisecond

// dnsLookup finds the addresses of an upstream's host name. At most one lookup runs at a time, and all
// callers share it.
type dnsLookup struct {
	pool *backendPool

	mu       sync.Mutex
	running  chan struct{} // closed when the lookup ends; nil if none is running
	err      error         // of the last lookup
	failedAt time.Time
}

// refresh starts a lookup unless one is running.
func (d *dnsLookup) refresh() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.startLocked()
}

// first starts or joins a lookup if no address is known yet. It returns nil if there is nothing to wait
// for.
func (d *dnsLookup) first() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pool.isResolved() {
		return nil
	}
	return d.startLocked()
}

func (d *dnsLookup) startLocked() <-chan struct{} {
	if d.running == nil {
		done := make(chan struct{})
		if !d.pool.backends.spawn(func() { d.run(done) }) {
			return nil
		}
		d.running = done
	}
	return d.running
}

func (d *dnsLookup) run(done chan struct{}) {
	defer close(done)
	ips, err := d.pool.backends.resolve(d.pool.key.host)
	if err == nil {
		d.pool.setAddresses(ips)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		if d.err == nil {
			d.pool.onLookupError(err)
		}
		d.failedAt = time.Now()
	}
	d.running, d.err = nil, err
}

// recentError returns the error of the last lookup if it is too early for another one.
func (d *dnsLookup) recentError() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.failedAt) < lookupBackoff {
		return d.err
	}
	return nil
}

func (d *dnsLookup) hasFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err != nil
}

func (b *Proxy) resolve(host string) ([]netip.Addr, error) {
	b.lookupSem <- struct{}{}
	defer func() { <-b.lookupSem }()
	ctx, cancel := context.WithTimeout(b.ctx, resolveTimeout)
	defer cancel()
	ips, err := b.options.Resolve(ctx, host)
	if err == nil && len(ips) == 0 {
		err = errors.New("no addresses found")
	}
	return ips, err
}

// resolveHost asks the resolver of the machine. The file /etc/hosts often lacks the IPv6 address of localhost, so curl and browsers add
// it too.
func resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if host == "localhost" && err == nil {
		ips = append(ips, netip.IPv6Loopback())
	}
	return ips, err
}

// refresh looks up the addresses in the background, unless the host is an IP address.
func (p *backendPool) refresh() {
	if _, err := netip.ParseAddr(p.key.host); err != nil {
		p.dns.refresh()
	}
}

func (p *backendPool) onLookupError(err error) {
	if p.backends.ctx.Err() == nil {
		p.backends.options.Log.Warn().Err(err).Str("upstream", p.name).Int("kept", len(*p.current.Load())).
			Msg("cannot resolve upstream, keeping last known addresses")
	}
}

// waitResolved waits until an address is known, the deadline passes or ctx ends.
func (p *backendPool) waitResolved(ctx context.Context, deadline time.Time) error {
	if p.isResolved() {
		return nil
	}
	if err := p.dns.recentError(); err != nil {
		return p.resolveError(err)
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if done := p.dns.first(); done != nil {
		select {
		case <-done:
		case <-ctx.Done():
			return p.resolveError(ctx.Err())
		}
	}
	if p.isResolved() {
		return nil
	}
	return p.resolveError(p.dns.recentError())
}

func (p *backendPool) isResolved() bool { return len(*p.current.Load()) > 0 }

func (p *backendPool) resolveError(cause error) error {
	if cause == nil {
		return fmt.Errorf("cannot resolve %s: %w", p.key.host, ErrNoBackend)
	}
	return fmt.Errorf("cannot resolve %s: %w: %w", p.key.host, ErrNoBackend, cause)
}
