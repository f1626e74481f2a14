package pool

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// staleBackendTTL is how long a backend is kept after its address disappeared from DNS. Some DNS servers return a
// different subset of the addresses each time.
const staleBackendTTL = time.Minute

// Pool holds the backends of one address of the configuration. It is safe for concurrent use.
type Pool struct {
	Address Address
	// Name is the label "upstream" in metrics: host:port, after the scheme unless that is http.
	Name    string
	Metrics *Metrics
	Retries *RetryBudget

	env         *environment
	current     atomic.Pointer[[]*Backend] // replaced, never modified
	familyCheck familyCheck
	newBackends chan struct{} // wakes up the health checks; has the capacity 1

	mu         sync.Mutex
	settings   settings
	dns        dnsState
	all        map[netip.Addr]*Backend // current and recently removed ones
	connectors map[connectorKey]*connector
	accounts   map[string]*AccountLimit // by route
	stopChecks context.CancelFunc       // nil without health checks
	closed     bool
}

// settings are merged from all routes that use a pool.
type settings struct {
	breaker     breaker.Config
	connections ConnectionsConfig
	healthCheck healthCheck // disabled if Path is empty
}

func defaultSettings() settings {
	s := settings{breaker: breaker.DefaultConfig()}
	s.connections.SetDefaults()
	return s
}

// Upstream is a pool as one route uses it.
type Upstream struct {
	*Pool
	// AccountLimit belongs to the route, because another route may have another account at the same address.
	AccountLimit *AccountLimit

	config    Config
	connector *connector
}

func newPool(env *environment, c Config) *Pool {
	name := c.Address.name(c.Address.Host)
	p := &Pool{
		Address:     c.Address,
		Name:        name,
		Metrics:     env.metrics.forPool(name),
		Retries:     &RetryBudget{origin: env.Now()},
		env:         env,
		settings:    defaultSettings(),
		newBackends: make(chan struct{}, 1),
		all:         map[netip.Addr]*Backend{},
		connectors:  map[connectorKey]*connector{},
		accounts:    map[string]*AccountLimit{},
	}
	if c.Breaker != nil {
		p.settings.breaker = *c.Breaker
	}
	p.current.Store(&[]*Backend{})
	p.mu.Lock()
	defer p.mu.Unlock()
	// Only the proxy may be able to resolve a name, so a proxied upstream is one backend without an IP address.
	if ip, err := netip.ParseAddr(c.Address.Host); err == nil || c.Address.isProxied {
		p.dns = dnsState{isStatic: true, addresses: []netip.Addr{ip}}
		p.updateBackendsLocked()
	}
	p.lookUpLocked()
	return p
}

func (p *Pool) newUpstream(route string, c Config) *Upstream {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Address.TLS {
		c.TLS = TLSConfig{}
	}
	roots, _ := os.ReadFile(c.TLS.CAFile) // newConnector reports the error
	key := connectorKey{c.TLS, string(roots)}
	if p.connectors[key] == nil {
		p.connectors[key] = p.newConnector(c.TLS)
	}
	if p.accounts[route] == nil {
		p.accounts[route] = &AccountLimit{}
	}
	return &Upstream{Pool: p, AccountLimit: p.accounts[route], config: c, connector: p.connectors[key]}
}

// Backends returns the current backends, sorted by address. The list is empty until the name is resolved. It must not
// be modified. The pointer changes whenever the list does.
func (p *Pool) Backends() *[]*Backend { return p.current.Load() }

// BreakerConfig returns the settings of the circuit breakers.
func (p *Pool) BreakerConfig() breaker.Config {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.settings.breaker
}

// updateBackendsLocked replaces the list of backends. Backends with known addresses keep their state.
func (p *Pool) updateBackendsLocked() {
	if p.closed {
		return
	}
	ips, _ := splitFamilies(p.dns.addresses, p.dns.preferIPv6)
	slices.SortFunc(ips, netip.Addr.Compare)
	now := time.Now()
	var list []*Backend
	for _, ip := range slices.Compact(ips) {
		if p.all[ip] == nil {
			p.all[ip] = p.newBackendLocked(ip)
		}
		p.all[ip].lastResolved = now
		list = append(list, p.all[ip])
	}
	if old := *p.Backends(); !slices.Equal(old, list) {
		p.current.Store(&list)
		if p.stopChecks != nil && len(p.newBackends) == 0 { // p.mu guards all sends
			p.newBackends <- struct{}{}
		}
		p.env.Log.Info().Str("upstream", p.Name).Int("was", len(old)).Int("backends", len(list)).Bool("ipv6", ips[0].Is6()).
			Msg("upstream addresses changed")
	}
	for ip, b := range p.all {
		if now.Sub(b.lastResolved) > staleBackendTTL {
			delete(p.all, ip)
			p.closeBackendLocked(b)
		}
	}
}

// closeBackendLocked closes the idle connections of b and releases its breaker. Attempts in flight still finish.
func (p *Pool) closeBackendLocked(b *Backend) {
	for _, c := range p.connectors {
		if t := c.transports[b]; t != nil {
			t.Close()
			delete(c.transports, b)
		}
	}
	if b.Breaker.Release() {
		p.env.metrics.deleteBackend(b.Name)
	}
}

// configure merges the settings of all routes that use the pool, and drops what belongs to none of them.
func (p *Pool) configure(users []*Upstream) {
	s := defaultSettings()
	connectors := map[*connector]bool{}
	accounts := map[*AccountLimit]bool{}
	for _, u := range users {
		s.breaker = *cmp.Or(u.config.Breaker, &s.breaker)
		s.connections = *cmp.Or(u.config.Connections, &s.connections)
		if c := u.config.HealthCheck; c != nil && s.healthCheck.Path == "" {
			s.healthCheck = healthCheck{*c, u.connector}
		}
		connectors[u.connector], accounts[u.AccountLimit] = true, true
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.accounts, func(_ string, a *AccountLimit) bool { return !accounts[a] })
	for key, c := range p.connectors {
		if !connectors[c] {
			delete(p.connectors, key)
			for _, t := range c.transports {
				t.Close()
			}
		}
	}
	for _, b := range p.all {
		b.Conns.configure(s.connections)
		b.Breaker.Configure(s.breaker)
	}
	if !s.healthCheck.equals(p.settings.healthCheck) {
		p.restartChecksLocked(s.healthCheck)
	}
	p.settings = s
}

func (p *Pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.stopChecks != nil {
		p.stopChecks()
	}
	for _, b := range p.all {
		p.closeBackendLocked(b)
	}
	p.env.metrics.deletePool(p.Name)
}
