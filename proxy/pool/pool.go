package pool

import (
	"context"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// staleBackendTTL is how long a backend's state is kept after its address has disappeared from DNS. Some DNS servers
// return a different subset of the addresses each time, and a backend should not lose its breaker and health to that.
const staleBackendTTL = time.Minute

// Pool holds the backends of one upstream, which is a scheme, host and port in the configuration. It is safe for
// concurrent use.
type Pool struct {
	Address Address
	// Name is the label "upstream" in metrics. It is host:port, preceded by the scheme unless that is http.
	Name    string
	Metrics *Metrics
	Retries *RetryBudget

	env         *environment
	hostName    *dns.Name                  // nil if the host is an IP address, or a proxy resolves it
	current     atomic.Pointer[[]*Backend] // replaced, never modified
	familyCheck familyCheck
	newBackends chan struct{} // wakes up the health checks; its capacity is 1

	mu         sync.Mutex
	settings   settings
	dns        dnsState
	all        map[netip.Addr]*Backend // the current backends and recently removed ones
	connectors map[connectorKey]*connector
	accounts   map[string]*AccountLimit // by route
	stopChecks context.CancelFunc       // nil unless health checks are running
	closed     bool
}

// settings are merged from all routes that use a pool.
type settings struct {
	breaker     breaker.Config
	connections ConnectionsConfig
	healthCheck healthCheck // disabled if Path is empty
	hasMixedTLS bool        // the routes differ in their TLS settings
}

func defaultSettings() settings {
	s := settings{breaker: breaker.DefaultConfig()}
	s.connections.SetDefaults()
	return s
}

// Upstream is a pool as one route uses it.
type Upstream struct {
	*Pool
	// AccountLimit tracks the upstream's 429 responses. Each route has its own, because another route may send
	// different credentials to the same address, and so have a separate rate limit.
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
	if c.Connections != nil {
		p.settings.connections = *c.Connections
	}
	p.current.Store(&[]*Backend{})

	p.mu.Lock()
	defer p.mu.Unlock()

	// A host that is an IP address needs no DNS lookup. Neither does a name that is reached through the HTTPS proxy,
	// because the proxy resolves it, and the gateway may be unable to. For such a name, ip is the zero Addr, which
	// gives the pool a single backend without an IP address.
	ip, err := netip.ParseAddr(c.Address.Host)
	if err == nil || c.Address.isProxied {
		p.dns.addresses = []netip.Addr{ip}
		p.updateBackendsLocked()
		return p
	}

	p.hostName = env.resolver.Watch(c.Address.Host, p.applyLookup)
	p.hostName.Refresh(0)
	return p
}

// newUpstream returns the pool as one route uses it. If the pool already has a connector for the route's TLS settings
// or an account limit for the route, they are reused, so both survive a reload.
func (p *Pool) newUpstream(route string, c Config) *Upstream {
	p.mu.Lock()
	defer p.mu.Unlock()

	if !p.Address.TLS {
		c.TLS = TLSConfig{}
	}
	roots, _ := os.ReadFile(c.TLS.CAFile) // newConnector reports the error
	key := connectorKey{settings: c.TLS, roots: string(roots)}
	if p.connectors[key] == nil {
		p.connectors[key] = p.newConnector(c.TLS)
	}

	if p.accounts[route] == nil {
		p.accounts[route] = &AccountLimit{}
	}

	return &Upstream{
		Pool:         p,
		AccountLimit: p.accounts[route],
		config:       c,
		connector:    p.connectors[key],
	}
}

// Backends returns the current backends, sorted by address. The list is empty until the name is resolved, and after
// it is gone. It must not be modified. The pointer changes whenever the list does.
func (p *Pool) Backends() *[]*Backend { return p.current.Load() }

// BreakerConfig returns the settings of the circuit breakers.
func (p *Pool) BreakerConfig() breaker.Config {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.settings.breaker
}

// updateBackendsLocked rebuilds the list of backends from the addresses in p.dns. It reuses the backend of an address
// that it has seen before, and closes backends whose address has been missing for staleBackendTTL.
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

		// Wake up the health checks. The send cannot block: the channel is empty, and no other sender can fill it,
		// because every sender holds p.mu.
		if p.hasChecksLocked() && len(p.newBackends) == 0 {
			p.newBackends <- struct{}{}
		}

		p.env.Log.Info().Str("upstream", p.Name).Int("old_backends", len(old)).Int("backends", len(list)).
			Bool("ipv6", len(ips) > 0 && ips[0].Is6()).Msg("upstream addresses changed")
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

	wasLastUser := b.Breaker.Release()
	if wasLastUser {
		p.env.metrics.deleteBackend(b.Name)
	}
}

// configure merges and applies the settings of all routes that use the pool. It drops the account limits and the
// connections that none of these routes uses.
func (p *Pool) configure(users []*Upstream) {
	merged := defaultSettings()
	usedConnectors := map[*connector]bool{}
	usedAccounts := map[*AccountLimit]bool{}
	for _, u := range users {
		if u.config.Breaker != nil {
			merged.breaker = *u.config.Breaker
		}
		if u.config.Connections != nil {
			merged.connections = *u.config.Connections
		}
		if u.config.HealthCheck != nil && merged.healthCheck.Path == "" {
			merged.healthCheck = healthCheck{HealthCheckConfig: *u.config.HealthCheck, connector: u.connector}
		}

		usedConnectors[u.connector] = true
		usedAccounts[u.AccountLimit] = true
	}
	merged.hasMixedTLS = len(usedConnectors) > 1

	p.mu.Lock()
	defer p.mu.Unlock()

	maps.DeleteFunc(p.accounts, func(_ string, a *AccountLimit) bool { return !usedAccounts[a] })
	for key, c := range p.connectors {
		if !usedConnectors[c] {
			delete(p.connectors, key)
			for _, t := range c.transports {
				t.Close()
			}
		}
	}

	if maxIdle := merged.connections.idleTimeout(); maxIdle != p.settings.connections.idleTimeout() {
		for _, c := range p.connectors {
			for _, t := range c.transports {
				t.SetMaxIdle(maxIdle)
			}
		}
	}

	for _, b := range p.all {
		b.Conns.configure(merged.connections)
		b.Breaker.Configure(merged.breaker)
		b.hasMixedTLS.Store(merged.hasMixedTLS)
	}
	if !merged.healthCheck.equals(p.settings.healthCheck) {
		p.restartChecksLocked(merged.healthCheck)
	}
	p.settings = merged
}

// close stops the lookups and health checks, closes all backends and deletes the pool's metrics.
func (p *Pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.closed = true
	if p.hostName != nil {
		p.hostName.Close()
	}
	if p.stopChecks != nil {
		p.stopChecks()
	}

	for _, b := range p.all {
		p.closeBackendLocked(b)
	}
	p.env.metrics.deletePool(p.Name)
}
