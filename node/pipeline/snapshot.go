package pipeline

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/limits"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/openapi"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Snapshot is a compiled configuration. It never changes.
type Snapshot struct {
	Config *config.Config
	Routes []*Route
	Limits *limits.Set

	MaxBodyBytes int                // the size of the largest body over HTTP/1.1 that a route accepts
	Proxies      *clientip.Resolver // finds clients behind trusted proxies

	hasCache bool // at least one route has a cache
	router   *router.Router
	lenient  *router.LenientRouter
	verifier *auth.Verifier

	identityHeaders []string // the gateway sets these, so clients may not

	cors    *cors
	openapi func() ([]byte, error) // generated at the first request
}

// Route is a route with everything that a request on it needs.
type Route struct {
	Label   string
	Metrics *telemetry.Route
	Limits  *limits.Route

	path            string            // the pattern
	headers         map[string]string // of a variant: the requests that use it instead of its base
	variants        []*Route          // the first that fits is used instead of this route
	access          accessRules
	config          *config.Route
	key             string // in the configuration, such as routes[2]
	errBodyTooLarge error
	upstream        *proxy.Upstream // nil: the gateway responds itself
	respond         *config.Respond
	body            bodyRules
	rewrite         *router.Rewrite // nil: the path is forwarded as it is
	cors            *cors           // nil: the rules of the snapshot
	responseHeaders rewrite.CompiledRules
	inflight        *inflightCounter
	maxInFlight     int
	timeout         time.Duration // of the middleware and the upstream together

	allowAmbiguousPath bool

	cache   *cache.Policy // nil: none
	cacheID string        // routes that forward differently do not share responses

	cacheCounters *cacheCounters // nil: the route has no cache
}

// bodyRules bound request bodies.
type bodyRules struct {
	maxBytes    int           // of the whole body, or of a message of gRPC
	stream      bool          // never buffer bodies, however small they are
	idleTimeout time.Duration // of a streamed body
}

// Compile compiles a configuration. It changes nothing that is in use.
func (p *Pipeline) Compile(cfg *config.Config) (*Snapshot, error) {
	routes, err := router.New(cfg.Matches())
	if err != nil {
		return nil, err
	}
	addresses, err := clientip.NewResolver(cfg.Server.TrustedProxies, cfg.Server.IPv6Prefix)
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Config: cfg, router: routes, lenient: router.NewLenient(cfg.Matches()), Proxies: addresses, cors: newCORS(cfg.CORS)}
	s.identityHeaders = cfg.IdentityHeaders()
	ids := make([]string, len(cfg.Routes))
	for i := range ids {
		ids[i] = routeID(&cfg.Routes[i])
	}
	var routeLimits []*limits.Route
	s.Limits, routeLimits = limits.Compile(cfg, ids, addresses)
	access, err := p.compileAccess(s)
	if err != nil {
		return nil, err
	}
	for i, id := range ids {
		route, err := p.compileRoute(s, &cfg.Routes[i], id, fmt.Sprintf("routes[%d]", i))
		if err != nil {
			return nil, err
		}
		route.access, route.Limits = access[i], routeLimits[i]
		s.Routes = append(s.Routes, route)
		s.MaxBodyBytes = max(s.MaxBodyBytes, route.maxBodySize(grpc.WebText))
		s.hasCache = s.hasCache || route.cache != nil
	}
	for i, route := range s.Routes {
		if route.headers = cfg.Routes[i].Headers; len(route.headers) > 0 {
			base := s.Routes[cfg.BaseOf(i)]
			base.variants = append(base.variants, route)
		}
	}
	s.openapi = sync.OnceValues(func() ([]byte, error) { return openapi.Document(cfg, p.options.Version) })
	return s, nil
}

func (p *Pipeline) compileRoute(s *Snapshot, c *config.Route, id, key string) (*Route, error) {
	r := &Route{
		config: c, key: key, Label: c.Label(), path: c.Path, Metrics: p.options.Requests.Route(c.Label()), respond: c.Respond,
		body:            bodyRules{maxBytes: int(cmp.Or(c.MaxBodyBytes, s.Config.Server.BodyLimitBytes)), stream: c.Stream, idleTimeout: time.Duration(c.IdleTimeoutMS) * time.Millisecond},
		timeout:         time.Duration(c.TimeoutMS) * time.Millisecond,
		responseHeaders: rewrite.Compile(c.ResponseHeaders), inflight: p.inflight.route(id), maxInFlight: c.MaxInFlight, allowAmbiguousPath: c.AllowAmbiguousPath,
	}
	r.errBodyTooLarge = problem.BodyTooLarge.Because("server.body_limit_bytes is %d", r.body.maxBytes)
	if c.MaxBodyBytes != 0 {
		r.errBodyTooLarge = problem.BodyTooLarge.Because("%s.max_body_bytes is %d", key, r.body.maxBytes)
	}
	if c.Respond == nil {
		r.upstream = p.options.Backends.Upstream(c.UpstreamConfig)
	} else if c.Respond.RateLimitService && r.body.maxBytes > limits.MaxEnvoyRequest {
		r.body.maxBytes = limits.MaxEnvoyRequest
		r.errBodyTooLarge = problem.BodyTooLarge.Because("%s.respond.rate_limit_service accepts %d bytes", key, r.body.maxBytes)
	}
	if c.Rewrite != "" {
		var err error
		if r.rewrite, err = router.NewRewrite(c.Path, c.Rewrite); err != nil {
			return nil, err
		}
	}
	if c.CORS != nil {
		r.cors = newCORS(*c.CORS)
	}
	if c.Cache != nil && r.upstream != nil && p.options.Cache != nil {
		r.cache, r.cacheID, r.cacheCounters = newCachePolicy(r.Label, c.Cache, s.Config.Server.CacheBytes), newCacheID(id, c), p.cacheMetrics.route(r.Label)
	}
	return r, nil
}

// routeID returns the key for the limits and other state of a route: its methods, hosts, path and headers. Changes of other routes do
// not affect it.
func routeID(r *config.Route) string {
	id := strings.Join(slices.Sorted(slices.Values(r.Methods)), ",")
	if id != "" {
		id += " "
	}
	id += strings.ToLower(strings.Join(slices.Sorted(slices.Values(r.Hosts)), ",")) + r.Path
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		id += fmt.Sprintf(" %s=%q", name, r.Headers[name])
	}
	return id
}

func (s *Snapshot) match(method, host, path string) (*Route, error) {
	i, err := s.router.Match(method, host, path)
	if err != nil {
		return nil, err
	}
	return s.Routes[i], nil
}

// variantFor returns the variant whose headers the request has, or the route itself.
func (r *Route) variantFor(h *fasthttp.RequestHeader) *Route {
	for _, v := range r.variants {
		if v.fits(h) {
			return v
		}
	}
	return r
}

func (r *Route) fits(h *fasthttp.RequestHeader) bool {
	for name, want := range r.headers {
		values := h.PeekAll(name)
		if !slices.ContainsFunc(values, func(value []byte) bool { return want == "*" || string(value) == want }) {
			return false
		}
	}
	return true
}

// isAmbiguous reports whether other servers may read a path on a route so that the client avoids an access rule.
func (s *Snapshot) isAmbiguous(route *Route, method, path string, req *request) bool {
	if route.allowAmbiguousPath {
		return false
	}
	h := &req.ctx.Request.Header
	// These can have rules for paths that the router does not know, such as one for /admin, which //admin would avoid.
	if rules := &route.variantFor(h).access; (rules.middleware != nil || rules.authService != nil) && router.HasSecondReading(path) {
		return true
	}
	return s.lenient.IsAmbiguous(method, req.Host, path, func(i int) bool {
		other := s.Routes[i]
		// /a often redirects to /a/. That is harmless, unless /a is protected and /a/* is not.
		return other == route || router.SameLocation(route.path, other.path) && other.isAsOpenAs(route, h)
	})
}

// leadsTo reports whether the request would also take this route with another method or path.
func (s *Snapshot) leadsTo(route *Route, method, path string, req *request) bool {
	other, _ := s.match(method, req.Host, path)
	return other == route && !s.isAmbiguous(route, method, path, req)
}

// isAsOpenAs reports whether everybody who may use another route may also use this one.
func (r *Route) isAsOpenAs(other *Route, h *fasthttp.RequestHeader) bool {
	rules := r.variantFor(h).access
	return rules.isPublic() || rules == other.variantFor(h).access
}

func (r *Route) upstreamPath(path string) string {
	if r.rewrite == nil {
		return path
	}
	return r.rewrite.Apply(path)
}

func (s *Snapshot) labels() map[string]bool {
	labels := map[string]bool{labelUnmatched: true, labelPreflight: true}
	for _, r := range s.Routes {
		labels[r.Label] = true
	}
	return labels
}

func (s *Snapshot) upstreams() []*proxy.Upstream {
	var upstreams []*proxy.Upstream
	for _, r := range s.Routes {
		if r.upstream != nil {
			upstreams = append(upstreams, r.upstream)
		}
		if service := r.access.authService; service != nil {
			upstreams = append(upstreams, service.Upstream())
		}
	}
	return upstreams
}

// LimitAddr returns the address under which the connections of a client are counted, see
// [clientip.Resolver.LimitAddr].
func (s *Snapshot) LimitAddr(ip netip.Addr) netip.Addr { return s.Proxies.LimitAddr(ip) }

// AcceptsProxyHeader reports whether a connection from this address may begin with a header of the PROXY protocol.
func (s *Snapshot) AcceptsProxyHeader(peer netip.Addr) bool {
	return s.Config.Server.ProxyProtocol && s.Proxies.IsTrustedProxy(peer)
}
