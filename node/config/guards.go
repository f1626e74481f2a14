package config

import (
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"unique"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// RouteRules are the rules of a route, prepared for comparison with another route. They decide whether a near
// miss is refused, both for requests and for the check of a configuration. They never change.
//
// A guard is a route whose rules a request must not avoid by taking a broader route; see [router.LenientRouter].
type RouteRules struct {
	route    *Route
	access   map[string]any // the access rules that another route must repeat exactly
	limits   []limitAt      // all limits except the limits under plans
	quotas   []limitAt      // the quotas among them, except shadow ones
	hasPlans bool           // there are limits under plans, and they apply
	settings map[string]any // the values of all keys that are set and not harmless; see [isHarmlessKey]
}

// RulesOf returns the rules of route i. middlewareSettings are its part of [Config.DecodeMiddlewareSettings].
func (c *Config) RulesOf(i int, middlewareSettings []any) *RouteRules {
	r := &c.Routes[i]

	// Keys that are not handled here, including ones added later, must be equal.
	access := c.accessRules(r)
	delete(access, "respond") // see AvoidsGuard
	delete(access, "issuers") // see hasRequirements
	delete(access, "require")
	delete(access, requireJSON)

	if r.ForwardAuth != nil {
		access["forward_auth"] = r.ForwardAuth // the whole section instead of its URL
	}
	if len(r.Middleware) > 0 {
		access["middleware_settings"] = middlewareSettings
	}
	if len(r.Allow)+len(r.Deny) > 0 {
		// A network can be written in several ways. validateAccess has reported the errors.
		allow, _ := clientip.ParseNetworks("allow", r.Allow)
		deny, _ := clientip.ParseNetworks("deny", r.Deny)

		// Intern the lists, because all routes may have the same long ones from defaults.
		access["allow"] = unique.Make(fmt.Sprint(allow))
		access["deny"] = unique.Make(fmt.Sprint(deny))
	}

	settings := map[string]any{}
	for key, value := range strictyaml.FieldsOf(reflect.ValueOf(r)) {
		if hasValue(value) && !isHarmlessKey(key) {
			settings[key] = value.Interface()
		}
	}
	maps.Copy(settings, access) // these forms are quicker to compare

	limits := c.commonLimits(i)
	isNoQuota := func(l limitAt) bool { return !isMeter(*l.config) }

	return &RouteRules{
		route:    r,
		access:   access,
		limits:   limits,
		quotas:   slices.DeleteFunc(slices.Clone(limits), isNoQuota),
		hasPlans: r.Plans && len(c.limitsOfPlans()) > 0,
		settings: settings,
	}
}

// isHarmlessKey reports whether a client gains nothing by avoiding a key of a route. All other keys count as rules,
// including ones added later. Even the upstream does, because it may be a firewall in front of the same application.
func isHarmlessKey(key string) bool {
	switch key {
	case "path", "methods", "hosts", "headers", "query", "trailing_slash", "allow_ambiguous_path":
		return true // they decide which requests the route gets
	case "name", "openapi", "resource_metadata":
		return true // they describe the route
	case "timeout_ms", "idle_timeout_ms", "retry", "balance", "hash_by", "breaker", "connections", "health_check",
		"stream_requests", "buffer_requests", "compress":
		return true // they decide how messages are delivered
	}
	return false
}

// CanReplace reports whether r can serve the requests of another route without skipping any of its rules.
func (r *RouteRules) CanReplace(other *RouteRules) bool {
	// What these do depends on the route's pattern or on the spelling of the path, so equal keys are not equal rules.
	if r.route.Rewrite != "" || r.route.ForwardAuth != nil || len(r.route.Middleware) > 0 {
		return false
	}

	// Without a name, each route counts separately. A client would get a second quota, or more login attempts.
	isSeparateBudget := func(l RateLimit) bool { return l.Name == "" && (l.Quota != 0 || len(l.FailureCodes()) > 0) }
	if slices.ContainsFunc(r.route.RateLimits, isSeparateBudget) {
		return false
	}

	// Avoiding compression is harmless, but adding it can reveal the secrets in a page (BREACH).
	if r.route.Compress && !other.route.Compress {
		return false
	}

	return reflect.DeepEqual(r.settings, other.settings)
}

// AvoidsGuard reports whether a request would bypass the protection of guard by taking r. There are two cases:
//
//   - guard has a fixed error response, and r forwards the request to any upstream.
//   - guard has access rules, login lockouts or the limits of plans, which r lacks, and both routes share an upstream.
func (r *RouteRules) AvoidsGuard(guard *RouteRules) bool {
	if response := guard.route.Respond; response != nil {
		forwards := r.route.Respond == nil && r.route.Redirect == nil
		return response.Status >= http.StatusBadRequest && forwards
	}

	isLockout := func(l *RateLimit) bool { return len(l.FailureCodes()) > 0 }
	lacksPlans := guard.hasPlans && !r.hasPlans
	lacksRules := !r.hasAccessRules(guard) || lacksPlans || slices.ContainsFunc(r.missingLimits(guard), isLockout)
	return lacksRules && r.route.sharesUpstream(guard.route)
}

// AvoidsGuardByPath is like [RouteRules.AvoidsGuard], for a request whose path only just misses guard. Then a quota of
// guard and the if_json of its upstreams count too. They do not guard other methods, or POST /items beside a metered
// GET /items would be refused.
func (r *RouteRules) AvoidsGuardByPath(guard *RouteRules) bool {
	isAvoided := func(quota limitAt) bool { return !r.charges(quota) }
	avoidsQuota := slices.ContainsFunc(guard.quotas, isAvoided)

	hasGroups := slices.ContainsFunc(guard.route.Upstreams, func(u proxy.WeightedURL) bool { return len(u.IfJSON) > 0 })
	avoidsGroups := hasGroups && !reflect.DeepEqual(r.route.Upstreams, guard.route.Upstreams)

	return ((avoidsQuota || avoidsGroups) && r.route.sharesUpstream(guard.route)) || r.AvoidsGuard(guard)
}

// charges reports whether r charges at least the cost of a quota to the same count. Equal settings are not enough:
// without a name, each route counts separately, even if the quota comes from defaults.
func (r *RouteRules) charges(quota limitAt) bool {
	return slices.ContainsFunc(r.quotas, func(own limitAt) bool {
		if quota.config.Name == "" {
			return own.path == quota.path // as in global_rate_limit
		}

		atEqualCost := *own.config
		atEqualCost.Cost = quota.config.Cost
		if own.config.IfJSON.Covers(quota.config.IfJSON) {
			atEqualCost.IfJSON = quota.config.IfJSON
		}
		return own.config.Tokens() >= quota.config.Tokens() && reflect.DeepEqual(&atEqualCost, quota.config)
	})
}

// IsAsStrictAs reports whether r is at least as strict as another route, also in its rate limits.
func (r *RouteRules) IsAsStrictAs(other *RouteRules) bool {
	avoidsLimit := len(r.missingLimits(other)) > 0 && r.route.sharesUpstream(other.route)
	return r.hasAccessRules(other) && !r.AvoidsGuardByPath(other) && !avoidsLimit
}

// missingLimits returns the limits that another route enforces, and for which r has none with the same settings.
func (r *RouteRules) missingLimits(other *RouteRules) (missing []*RateLimit) {
	for _, limit := range other.limits {
		isEqual := func(own limitAt) bool { return reflect.DeepEqual(own.config, limit.config) }
		if !limit.config.Shadow && !slices.ContainsFunc(r.limits, isEqual) {
			missing = append(missing, limit.config)
		}
	}
	return missing
}

// hasAccessRules reports whether r has each access rule of another route. Where the other has no rule, r may have any.
func (r *RouteRules) hasAccessRules(other *RouteRules) bool {
	for key, needed := range other.access {
		if !reflect.DeepEqual(r.access[key], needed) {
			return false
		}
	}
	return r.route.hasRequirements(other.route)
}

// IsWrittenFor reports whether the route is meant for a request that misses a guard by its method. That is so if the
// route names the method, and if its pattern that matched is at least as specific as the guard's. This happens if the
// guard has hosts and the route has none.
func (r *Route) IsWrittenFor(method, pattern string, miss router.NearMiss) bool {
	return slices.Contains(r.Methods, method) && miss.Covers(pattern)
}

// isGuardedFrom reports whether near misses of route i are refused instead of taking route j.
func (c *Config) isGuardedFrom(i, j int) bool {
	// The types of the middleware's settings are not known here, so compare the settings as they are written.
	rulesOf := func(route int) *RouteRules {
		var settings []any
		for _, name := range c.Routes[route].Middleware {
			settings = append(settings, c.Routes[route].MiddlewareSettings[name].Canonical())
		}
		return c.RulesOf(route, settings)
	}
	return rulesOf(j).AvoidsGuard(rulesOf(i))
}

// guardNotes points out guards that respond with 405 to methods which a broader route seems to accept.
func (c *Config) guardNotes() (notes []string) {
	if c.routerErr != nil {
		return nil // some paths or hosts are placeholders
	}

	// Try the usual methods, and any method that a route names. Preflights are not refused, so OPTIONS would mislead.
	methods := []string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}
	for i := range c.Routes {
		methods = union(methods, without(c.Routes[i].Methods, []string{http.MethodOptions}))
	}

	lenient := sync.OnceValue(func() *router.LenientRouter { return router.NewLenient(c.Matches()) })

	// missesByMethod reports whether a request with another method is a near miss that route j is not meant for.
	missesByMethod := func(request sampleRequest, method string, j int) (misses bool) {
		_ = lenient().CheckAsWritten(method, request.host, request.path, func(miss router.NearMiss) error {
			if miss.Route == request.route && miss.By == router.ByMethod {
				pattern := router.NewPatterns(c.Routes[j].Path).For(request.path)
				misses = misses || !c.Routes[j].IsWrittenFor(method, pattern, miss)
			}
			return nil
		})
		return misses
	}

	compared := map[routePair]bool{}
	for request := range c.sampleRequests() {
		i := request.route
		if request.method != http.MethodGet || len(c.Routes[i].Methods) == 0 {
			continue
		}

		for _, method := range without(methods, c.Routes[i].Methods) {
			j, err := c.router.Match(method, request.host, request.path)
			if err != nil || compared[routePair{i, j}] || !missesByMethod(request, method, j) {
				continue
			}
			compared[routePair{i, j}] = true

			if c.isGuardedFrom(i, j) {
				notes = append(notes, fmt.Sprintf("routes[%d] guards %s, so methods such as %s get a 405 instead of "+
					"taking routes[%d]. To allow one, add it to routes[%[1]d].methods, "+
					"or write a route for this path and method.", i, c.source.AsWritten(request.pattern), method, j))
			}
		}
	}
	return notes
}
