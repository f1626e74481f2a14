package gate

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
	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// maxNameLength is the length of the longest value that names a caller without being hashed, in bytes.
const maxNameLength = 64

// Route says how the requests of one route pass the gate of their upstream. It never changes.
type Route struct {
	set       *Set
	upstream  *upstream
	forwarder *proxy.Forwarder
	isShadow  bool

	fairBy    reqvalue.Name // the zero Name for the address
	isSecret  bool          // the value of fairBy can be a credential
	addresses *clientip.Resolver

	hash        uint64           // route hash, for request classes
	template    overload.Request // with the fields that all requests of the route have in common
	errRejected error            // built once, because there can be many rejections
}

// Compile returns one element for each route of a valid configuration, which is nil if its upstream is not protected.
// forwarders has one element for each route too. Nothing changes before [Set.Retain].
func (s *Set) Compile(cfg *config.Config, forwarders []*proxy.Forwarder, addresses *clientip.Resolver) []*Route {
	protected := map[string]Route{} // what the routes of an upstream share
	for i, f := range forwarders {
		if c := cfg.Routes[i].Overload; c != nil && f != nil {
			protected[f.Name()] = Route{set: s, upstream: s.findOrCreate(f.Name()), isShadow: c.Shadow}
		}
	}
	var defaults config.Overload
	defaults.SetDefaults()
	priorities := map[string]overload.Priority{"high": overload.High, "normal": overload.Normal, "low": overload.Low}

	routes := make([]*Route, len(forwarders))
	for i, f := range forwarders {
		if f == nil || protected[f.Name()].upstream == nil || cfg.Source().IsOff(fmt.Sprintf("routes[%d].overload", i)) {
			continue
		}
		r := protected[f.Name()]
		route := &cfg.Routes[i]
		c := cmp.Or(route.Overload, &defaults)
		keys := &cfg.APIKeyAuth
		if c.FairBy != reqvalue.IP {
			r.fairBy, _ = reqvalue.ParseName(c.FairBy)
		}
		field := r.fairBy.Field
		r.isSecret = limits.IsSecret(r.fairBy) || (r.fairBy.Kind == reqvalue.Query && field == keys.Query) ||
			(r.fairBy.Kind == reqvalue.Header && header.IsOneOf([]byte(field), keys.Headers))
		r.forwarder, r.addresses, r.hash = f, addresses, xxhash.Sum64String(route.Label())
		r.template = overload.Request{
			Priority: priorities[c.Priority],
			MaxWait:  time.Duration(c.WaitMS) * time.Millisecond,
			Timeout:  time.Duration(route.TimeoutMS) * time.Millisecond,
		}
		cause := setting.Path(fmt.Sprintf("routes[%d].overload", i))
		if c.WaitMS > 0 {
			cause += ".wait_ms"
		}
		r.errRejected = problem.Overloaded.Because("the upstream %s is overloaded; see %s", f.Name(), cause)
		routes[i] = &r
	}
	return routes
}

func (s *Set) findOrCreate(name string) *upstream {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u := s.upstreams[name]; u != nil {
		return u
	}
	return &upstream{Controller: overload.NewController(s.peer.Name(), name), name: name}
}

// caller is who has sent a request.
type caller struct {
	value string // the fair_by value; empty: the address is used
	ip    netip.Addr
}

// classOf returns [overload.Request.Class]. Unlike nameOf, it allocates nothing.
func (r *Route) classOf(c caller) uint8 {
	if c.value != "" {
		return uint8(r.hash ^ xxhash.Sum64String(c.value))
	}
	address := c.ip.As16()
	return uint8(r.hash ^ xxhash.Sum64(address[:]))
}

// nameOf returns [overload.Request.Caller], which operators see. Its prefix keeps a value from posing as an address.
func (r *Route) nameOf(c caller) string {
	switch {
	case c.value == "":
		return reqvalue.IP + ":" + r.addresses.LimitKey(c.ip)
	case r.isSecret || len(c.value) > maxNameLength:
		return secret.Hash(c.value)
	}
	return r.fairBy.Kind + ":" + c.value
}
