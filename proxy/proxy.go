package proxy

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// Proxy creates the forwarders of routes. It lives as long as the node, because its pools outlive configurations.
type Proxy struct {
	*pool.Manager
	options pool.Options
	tracer  trace.Tracer
}

// New returns a proxy that must be closed. The tracer creates a client span for each attempt of a traced request, and
// can be nil.
func New(o pool.Options, tracer trace.Tracer) *Proxy {
	return &Proxy{Manager: pool.NewManager(o), options: o.WithDefaults(), tracer: tracer}
}

// Forwarder returns a forwarder for a valid configuration. route identifies it across reloads. hosts are the host
// patterns that it matches. Forwarder never blocks. [Proxy.Retain] must be called afterwards.
func (p *Proxy) Forwarder(route string, c UpstreamConfig, hosts ...string) *Forwarder {
	f := &Forwarder{
		config:  c,
		headers: rewrite.Compile(c.RequestHeaders),
		timeout: time.Duration(c.TimeoutMS) * time.Millisecond,
		now:     p.options.Now,
		rand:    p.options.Rand,
		tracer:  p.tracer,
	}
	f.Values = f.headers.Values()
	if c.Balance == balanceHash && c.HashBy != reqvalue.IP {
		f.HashBy, _ = reqvalue.ParseName(c.HashBy)
	}
	// A random start keeps routes with few requests from all using the first address.
	f.turns.Store(uint32(f.rand() * (1 << 32)))
	f.cachedCandidates.Store(&candidateSet{})
	f.hasWeights = slices.ContainsFunc(c.Upstreams, func(w WeightedURL) bool { return w.Weight != nil })
	f.hasBackups = slices.ContainsFunc(c.urls(), func(w WeightedURL) bool { return w.Backup })
	// A credential of the route is the same account at each upstream. Only a backup is meant to take over from it.
	var routeRules rewrite.Rules[secret.String]
	if f.hasBackups {
		routeRules = c.RequestHeaders
	}
	var backups []routeUpstream
	for _, w := range c.urls() {
		url, _ := parseURL(w.URL) // an invalid URL has no host, so every request fails with ErrNoBackend
		settings := c.poolConfig(url)
		settings.HealthCheck = c.healthCheckFor(w, url, hosts)
		u := routeUpstream{
			Upstream: p.Upstream(route, settings),
			url:      url,
			weight:   w.weight(),
			isBackup: w.Backup,
			rotation: &rotation{},
		}
		u.headers, u.hasSharedAccount = rewrite.Compile(w.RequestHeaders), setsCredential(routeRules, w.RequestHeaders)
		f.Values = append(f.Values, u.headers.Values()...)
		if w.Backup {
			backups = append(backups, u)
		} else {
			f.upstreams = append(f.upstreams, u)
		}
	}
	f.upstreams = append(f.upstreams, backups...)
	return f
}

// Retain applies the breaker, connection and health check settings of the forwarders of a configuration. It closes the
// pools that none of them uses. Requests in flight still finish.
func (p *Proxy) Retain(forwarders []*Forwarder) {
	var upstreams []*pool.Upstream
	for _, f := range forwarders {
		for _, u := range f.upstreams {
			upstreams = append(upstreams, u.Upstream)
		}
	}
	p.Manager.Retain(upstreams)
}

// Forwarder forwards the requests of one route. It is safe for concurrent use.
type Forwarder struct {
	// Values lists the request values that upstreams receive, see [Exchange.Values].
	Values []reqvalue.Name
	// HashBy is the request value for [Exchange.HashKey]. It is the zero Name if none is needed.
	HashBy reqvalue.Name

	config     UpstreamConfig
	upstreams  []routeUpstream // at least one; backups last, because the first names the route in metrics and errors
	hasBackups bool
	hasWeights bool // the configuration has a weight for at least one upstream
	timeout    time.Duration
	headers    rewrite.CompiledRules
	now        func() time.Time
	rand       func() float64
	tracer     trace.Tracer
	// ignoresFailures keeps bad responses from the circuit breaker, see [Forwarder.Fetch].
	ignoresFailures bool

	cachedCandidates atomic.Pointer[candidateSet]
	turns            atomic.Uint32 // for round robin without weights
	mu               sync.Mutex    // guards the rotation of each upstream
}

// routeUpstream is one upstream of a route. Several routes can share its pool.
type routeUpstream struct {
	*pool.Upstream
	url    upstreamURL
	weight int
	// isBackup means that requests only go here while no other upstream of the route is available.
	isBackup bool
	headers  rewrite.CompiledRules // applied in addition to the route's rules
	// hasSharedAccount means that all clients use one credential, so that a 429 can be about all of them.
	hasSharedAccount bool

	*rotation
}

// rotation is the state of an upstream in weighted round robin.
type rotation struct {
	credit int
	turns  uint32
}

// Name returns the name of the first upstream, see [pool.Pool.Name].
func (f *Forwarder) Name() string { return f.upstreams[0].Name }

// Names returns the names of all upstreams.
func (f *Forwarder) Names() (primaries, backups []string) {
	for _, u := range f.upstreams {
		if u.isBackup {
			backups = append(backups, u.Name)
		} else {
			primaries = append(primaries, u.Name)
		}
	}
	return primaries, backups
}

// IsOpen reports whether the breakers of all addresses are open, so that only probes are sent.
func (f *Forwarder) IsOpen() bool {
	all := f.loadCandidates().all
	return len(all) > 0 && !slices.ContainsFunc(all, func(c *candidate) bool { return !c.Breaker.IsOpen() })
}

// ArePrimariesDown reports whether requests go to a backup or fail at once, except for probes.
func (f *Forwarder) ArePrimariesDown() bool {
	all := f.loadCandidates().all
	ignoreHealth := !slices.ContainsFunc(all, (*candidate).IsHealthy) // as in pick
	return !slices.ContainsFunc(all, func(c *candidate) bool {
		return !c.upstream.isBackup && (ignoreHealth || c.IsHealthy()) && !c.Breaker.IsOpen()
	})
}

// HasBackups reports whether one of the upstreams is a backup.
func (f *Forwarder) HasBackups() bool { return f.hasBackups }

// UsesHTTP2 reports whether the first upstream speaks HTTP/2.
func (f *Forwarder) UsesHTTP2() bool { return f.upstreams[0].Address.HTTP2 }
