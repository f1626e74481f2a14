package routes

import (
	"encoding/base64"
	"math"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/limits"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Route is a route with everything that a request on it needs.
type Route struct {
	Config  *config.Route
	Key     string // where it is in the configuration, such as routes[2]
	Label   string // in logs, metrics and traces: a name or a pattern
	Metrics *telemetry.Route

	Access          Access
	Limits          *limits.Route
	InFlight        *budget.Counter  // for max_in_flight
	CORS            *CORS            // its own rules, or else the global ones
	Cache           *Cache           // nil: none
	Upstream        *proxy.Forwarder // nil: the gateway responds itself
	ResponseHeaders rewrite.CompiledRules

	MaxBodyBytes    int   // of a body, or of one gRPC message; see [Route.MaxBodySize]
	ErrBodyTooLarge error // names the setting behind MaxBodyBytes

	rewrite       *router.Rewrite // nil: the path is forwarded as it is
	headerMatches []*Route        // routes that differ from this one by headers; the first that matches wins
}

// Timeout is the time that the middleware and the upstream have together.
func (r *Route) Timeout() time.Duration { return time.Duration(r.Config.TimeoutMS) * time.Millisecond }

// matchHeaders returns the header match whose headers the request has, or the route itself.
func (r *Route) matchHeaders(h *fasthttp.RequestHeader) *Route {
candidates:
	for _, candidate := range r.headerMatches {
		for name, want := range candidate.Config.Headers {
			if !slices.ContainsFunc(h.PeekAll(name), func(value []byte) bool { return want == "*" || string(value) == want }) {
				continue candidates
			}
		}
		return candidate
	}
	return r
}

// UpstreamPath returns the path that the upstream gets for a canonical path on this route.
func (r *Route) UpstreamPath(path string) string {
	if r.rewrite == nil {
		return path
	}
	return r.rewrite.Apply(path)
}

// IsRateLimitService reports whether the route answers Envoy's rate limit API.
func (r *Route) IsRateLimitService() bool {
	return r.Config.Respond != nil && r.Config.Respond.RateLimitService
}

// ServesGRPC reports whether the route leads to a server that can speak gRPC.
func (r *Route) ServesGRPC() bool {
	return r.Upstream != nil && r.Upstream.UsesHTTP2() || r.IsRateLimitService()
}

// AcceptsStreams reports whether calls in this format can have any number of messages. Browsers, and proxies that ask for rate limits,
// send one.
func (r *Route) AcceptsStreams(format grpc.Format) bool {
	return format == grpc.Native && r.Upstream != nil
}

// MaxBodySize returns the size of the largest body that a request may have. format is how it calls gRPC, or "" if it does not.
func (r *Route) MaxBodySize(format grpc.Format) int {
	switch {
	case format == "" || !r.ServesGRPC():
		return r.MaxBodyBytes
	case r.AcceptsStreams(format):
		return math.MaxInt // grpc.MessageLimit limits each message
	case format == grpc.WebText:
		return base64.StdEncoding.EncodedLen(grpc.PrefixSize + r.MaxBodyBytes)
	}
	return grpc.PrefixSize + r.MaxBodyBytes
}

// UsesBackend reports whether requests on the route can go to a backend, by its name in [pool.Manager.Breakers].
func (r *Route) UsesBackend(name string) bool {
	return r.Upstream != nil && r.Upstream.HasBackend(name)
}
