package overload

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	adaptive "github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// maxNameLength is the length in bytes of the longest value that names a caller. Longer values are hashed.
const maxNameLength = 64

// Route is the compiled overload section of one route. It never changes.
type Route struct {
	set       *Set
	upstream  *upstream
	forwarder *proxy.Forwarder
	isShadow  bool

	fairBy    reqvalue.Name // the value that identifies a caller; the zero Name stands for the address
	isSecret  bool          // the value of fairBy can be a credential
	addresses *clientip.Resolver

	hash        uint64           // the hash of the route's label, for [Route.classOf]
	template    adaptive.Request // has the fields that all requests of the route have in common
	errRejected error            // built once, because there can be many rejections
}

// Compile compiles the overload sections of a valid configuration. The result takes effect when it is passed to
// [Set.Retain].
//
// Both forwarders and the result have one element for each route. A forwarder is nil if the route has no upstream, and
// a result is nil if the route has no overload protection.
func (s *Set) Compile(cfg *config.Config, forwarders []*proxy.Forwarder, addresses *clientip.Resolver) []*Route {
	// An upstream is protected if any of its routes has an overload section. For each such upstream, prepare a Route
	// with the fields that all its routes share.
	protected := map[string]Route{}
	for i, f := range forwarders {
		if section := cfg.Routes[i].Overload; section != nil && f != nil {
			protected[f.Name()] = Route{set: s, upstream: s.findOrCreate(f.Name()), isShadow: section.Shadow}
		}
	}

	// Compile all routes to protected upstreams. A route without an overload section gets the defaults, unless it has
	// "overload: off".
	var defaults config.Overload
	defaults.SetDefaults()
	priorities := map[string]adaptive.Priority{"high": adaptive.High, "normal": adaptive.Normal, "low": adaptive.Low}

	routes := make([]*Route, len(forwarders))
	for i, f := range forwarders {
		if f == nil {
			continue
		}
		r, isProtected := protected[f.Name()]
		key := fmt.Sprintf("routes[%d].overload", i)
		if !isProtected || cfg.Source().IsOff(key) {
			continue
		}

		route := &cfg.Routes[i]
		section := cmp.Or(route.Overload, &defaults)

		if section.FairBy != reqvalue.IP {
			r.fairBy, _ = reqvalue.ParseName(section.FairBy)
		}
		r.isSecret = canBeCredential(r.fairBy, cfg)
		r.addresses = addresses

		r.forwarder = f
		r.hash = xxhash.Sum64String(route.Label())
		r.template = adaptive.Request{
			Priority: priorities[section.Priority],
			MaxWait:  time.Duration(section.WaitMS) * time.Millisecond,
			Timeout:  time.Duration(route.TimeoutMS) * time.Millisecond,
		}

		cause := setting.Path(key)
		if section.WaitMS > 0 {
			cause += ".wait_ms"
		}
		r.errRejected = problem.Overloaded.Because("the upstream %s is overloaded; see %s", f.Name(), cause)

		routes[i] = &r
	}
	return routes
}

// canBeCredential reports whether a request value can contain a credential, including an API key.
func canBeCredential(name reqvalue.Name, cfg *config.Config) bool {
	keys := &cfg.APIKeyAuth
	isKeyParameter := name.Kind == reqvalue.Query && name.Field == keys.Query
	isKeyHeader := name.Kind == reqvalue.Header && header.IsOneOf([]byte(name.Field), keys.Headers)

	return limits.IsSecret(name) || isKeyParameter || isKeyHeader
}

// findOrCreate returns the state of the upstream with this name, or creates it. New state is only added to the Set by
// [Set.Retain].
func (s *Set) findOrCreate(name string) *upstream {
	s.mu.Lock()
	defer s.mu.Unlock()

	if u := s.upstreams[name]; u != nil {
		return u
	}
	return &upstream{Controller: adaptive.NewController(s.peer.Name(), name), name: name}
}

// caller identifies who has sent a request.
type caller struct {
	value string // the request value that fair_by names; if it is empty, ip identifies the caller
	ip    netip.Addr
}

// classOf returns the value for [adaptive.Request.Class]: a hash of the route and the caller, which groups requests
// that probably take similar times. It runs for every request, so unlike nameOf, it allocates nothing.
func (r *Route) classOf(c caller) uint8 {
	if c.value != "" {
		return uint8(r.hash ^ xxhash.Sum64String(c.value))
	}

	address := c.ip.As16()
	return uint8(r.hash ^ xxhash.Sum64(address[:]))
}

// nameOf returns the value for [adaptive.Request.Caller], such as "ip:192.0.2.1" or "user:alice". Operators see this
// name, so credentials are hashed. Without the prefix, a client could send another client's address as its value, and
// use up that client's share of the queue.
func (r *Route) nameOf(c caller) string {
	switch {
	case c.value == "":
		return reqvalue.IP + ":" + r.addresses.LimitKey(c.ip)
	case r.isSecret || len(c.value) > maxNameLength:
		return secret.Hash(c.value)
	}
	return r.fairBy.Kind + ":" + c.value
}
