package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

type poolKey struct {
	tls       bool
	http2     bool
	host      string
	port      uint16
	tlsConfig TLSConfig // zero for http
}

func (k poolKey) String() string {
	return k.namePrefix() + net.JoinHostPort(k.host, strconv.Itoa(int(k.port)))
}

func (k poolKey) scheme() string {
	if k.tls {
		return "https"
	}
	return "http"
}

// namePrefix returns the scheme, but "" for http, because names in metrics omit it.
func (k poolKey) namePrefix() string {
	switch {
	case k.http2 && k.tls:
		return "h2://"
	case k.http2:
		return "h2c://"
	case k.tls:
		return "https://"
	}
	return ""
}

// backendPool holds the backends of one upstream.
type backendPool struct {
	backends *Proxy
	key      poolKey
	name     string
	metrics  *poolMetrics
	// tlsConfig is nil for http. If it cannot be created, every connection attempt fails with
	// tlsErr.
	tlsConfig *tls.Config
	tlsErr    error
	// current is the current list. It is replaced, never modified.
	current        atomic.Pointer[[]*backend]
	retryBudget    *retryBudget
	acquireTimeout atomic.Int64 // nanoseconds to wait for a free connection
	dns            dnsLookup

	familyCheck     sync.Mutex // held during a check, see checkFamily
	familyCheckedAt time.Time

	mu         sync.Mutex
	addresses  []netip.Addr // of both families
	preferIPv6 bool         // false at first: servers often do not listen on the IPv6 addresses of their name
	settings   poolSettings
	stopChecks context.CancelFunc      // nil without health checks
	all        map[netip.Addr]*backend // current and recently removed ones
	closed     bool
}

func newBackendPool(b *Proxy, key poolKey, c *breaker.Config) *backendPool {
	p := &backendPool{
		backends: b, key: key, name: key.String(),
		metrics:     b.metrics.pool(key.String()),
		all:         make(map[netip.Addr]*backend),
		retryBudget: newRetryBudget(b.options.Now()),
		settings:    defaultSettings(),
	}
	if c != nil {
		p.settings.breaker = *c
	}
	p.acquireTimeout.Store(int64(time.Duration(p.settings.connections.WaitMS) * time.Millisecond))
	if key.tls {
		protocol := "http/1.1"
		if key.http2 {
			protocol = protocolHTTP2
		}
		p.tlsConfig, p.tlsErr = key.tlsConfig.client(b.options.TLS, key.host, protocol, p.onCertReload)
		if p.tlsErr != nil {
			b.options.Log.Error().Err(p.tlsErr).Str("upstream", p.name).Msg("cannot configure upstream TLS")
		}
	}
	p.dns.pool = p
	p.current.Store(&[]*backend{})
	if ip, err := netip.ParseAddr(key.host); err == nil {
		p.setAddresses([]netip.Addr{ip})
	}
	return p
}

func (p *backendPool) onCertReload(err error) {
	if err != nil {
		p.backends.options.Log.Error().Err(err).Str("upstream", p.name).Msg("client certificate reload failed, keeping current certificate")
		return
	}
	p.backends.options.Log.Info().Str("upstream", p.name).Msg("client certificate reloaded")
}

// setAddresses replaces the addresses of the upstream.
func (p *backendPool) setAddresses(ips []netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addresses = ips
	p.updateBackendsLocked()
}

// updateBackendsLocked replaces the list of backends. Backends with known addresses keep their state.
func (p *backendPool) updateBackendsLocked() {
	if p.closed {
		return
	}
	ips, _ := splitFamilies(p.addresses, p.preferIPv6)
	slices.SortFunc(ips, netip.Addr.Compare)
	ips = slices.Compact(ips)
	now := time.Now()
	list := make([]*backend, 0, len(ips))
	for _, ip := range ips {
		b := p.all[ip]
		if b == nil {
			b = newBackend(p, ip)
			p.all[ip] = b
		}
		b.lastResolved = now
		list = append(list, b)
	}
	if old := *p.current.Load(); !slices.Equal(old, list) {
		p.current.Store(&list)
		p.backends.options.Log.Info().Str("upstream", p.name).Int("was", len(old)).Int("backends", len(list)).Bool("ipv6", ips[0].Is6()).
			Msg("upstream addresses changed")
	}
	for ip, b := range p.all {
		if now.Sub(b.lastResolved) > staleBackendTTL {
			delete(p.all, ip)
			b.close()
		}
	}
}

func (p *backendPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.stopChecksLocked()
	for _, b := range p.all {
		b.close()
	}
	p.backends.metrics.deletePool(p.name)
}

// poolSettings are the settings of an upstream, shared by all its routes.
type poolSettings struct {
	breaker     breaker.Config
	connections ConnectionsConfig
	healthCheck HealthCheckConfig // disabled if Path is empty
	authority   string
}

func defaultSettings() poolSettings {
	s := poolSettings{breaker: breaker.DefaultConfig()}
	s.connections.SetDefaults()
	return s
}

// mergeRoute applies the settings that a route defines for the upstream.
func (s *poolSettings) mergeRoute(c UpstreamConfig, a address) {
	s.authority = a.authority
	if c.Breaker != nil {
		s.breaker = *c.Breaker
	}
	if c.Connections != nil {
		s.connections = *c.Connections
	}
	if c.HealthCheck != nil {
		s.healthCheck = *c.HealthCheck
	}
}

func (p *backendPool) currentSettings() poolSettings {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.settings
}

// applySettings changes the settings. Health checks only restart if their settings changed.
func (p *backendPool) applySettings(s poolSettings) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	old := p.settings
	p.settings = s
	p.acquireTimeout.Store(int64(time.Duration(s.connections.WaitMS) * time.Millisecond))
	for _, b := range p.all {
		b.conns.resize(s.connections)
		b.breaker.Configure(s.breaker)
	}
	if s.healthCheck != old.healthCheck || s.authority != old.authority {
		p.restartChecksLocked()
	}
}

// restartChecksLocked applies new settings for health checks. A backend that is down stays unhealthy until checks say otherwise, or else
// each such reload would send requests to it.
func (p *backendPool) restartChecksLocked() {
	s := p.settings
	switch {
	case s.healthCheck.Path == "":
		p.stopChecksLocked()
		return
	case p.stopChecks != nil:
		p.stopChecks()
	default:
		for _, b := range p.all {
			b.setHealthy(true) // until a check fails
		}
	}
	ctx, cancel := context.WithCancel(p.backends.ctx)
	p.stopChecks = cancel
	p.backends.spawn(func() { p.runHealthChecks(ctx, s) })
}

// stopChecksLocked stops health checks and discards their results.
func (p *backendPool) stopChecksLocked() {
	if p.stopChecks == nil {
		return
	}
	p.stopChecks()
	p.stopChecks = nil
	for _, b := range p.all {
		b.unhealthy.Store(false)
		b.breaker.SetHealthy(true)
		p.backends.metrics.healthy.DeleteLabelValues(b.name)
	}
}
