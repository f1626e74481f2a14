package config

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// avoidedQuotaWarnings warns of methods that miss a route with a quota, and reach its upstream without being counted.
// A quota guards only the spellings of its paths; see [RouteRules.AvoidsGuardByPath].
func (c *Config) avoidedQuotaWarnings() (warnings []string) {
	lenient := sync.OnceValue(func() *router.LenientRouter { return router.NewLenient(c.Matches()) })

	// findFreeRoute returns the route through which a request with another method avoids its own route's quota.
	findFreeRoute := func(request sampleRequest, method string) (j int, isFound bool) {
		i := request.route
		j, err := c.router.Match(method, request.host, request.path)
		if err != nil || c.isMetered(j) || !c.Routes[j].sharesUpstream(&c.Routes[i]) || c.isGuardedFrom(i, j) {
			return 0, false
		}

		_ = lenient().CheckAsWritten(method, request.host, request.path, func(miss router.NearMiss) error {
			isFound = isFound || (miss.Route == i && miss.By == router.ByMethod)
			return nil
		})
		return j, isFound
	}

	reported := map[string]bool{}
	for request := range c.sampleRequests() {
		i := request.route
		if !slices.ContainsFunc(c.Routes[i].RateLimits, isMeter) {
			continue
		}
		pattern := c.source.AsWritten(request.pattern)

		for _, method := range c.methodsServedLikeGET(request) {
			j, isFound := findFreeRoute(request, method)
			if !isFound {
				continue
			}

			advice := fmt.Sprintf("If the upstream ignores the method, delete routes[%d].methods. "+
				"Otherwise, write a route for %s with methods: [%s].", i, pattern, method)
			if !reported[advice] {
				reported[advice] = true
				warnings = append(warnings, fmt.Sprintf("routes[%d] has a quota, but %s %s reaches the same upstream "+
					"through routes[%d], where no quota counts it. %s", i, method, pattern, j, advice))
			}
			break
		}
	}
	return warnings
}

// methodsServedLikeGET returns examples of methods that the upstream may ignore for the path of a request. It returns
// none if one of them has its own route for that path and upstream, which evidently tells methods apart then.
func (c *Config) methodsServedLikeGET(request sampleRequest) []string {
	methods := []string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, "PROPFIND"}
	for _, method := range methods {
		j, err := c.router.Match(method, request.host, request.path)
		hasOwnRoute := err == nil && j != request.route && slices.Contains(c.Routes[j].Path, request.pattern)
		if hasOwnRoute && c.Routes[j].sharesUpstream(&c.Routes[request.route]) {
			return nil
		}
	}
	return methods
}

func isMeter(l RateLimit) bool { return l.Quota != 0 && !l.Shadow }

// isMetered reports whether a quota counts the requests of every plan on route i.
func (c *Config) isMetered(i int) bool {
	r := &c.Routes[i]
	countsAll := func(l RateLimit) bool { return isMeter(l) && !l.IsConditional() }
	if slices.ContainsFunc(r.RateLimits, countsAll) || slices.ContainsFunc(c.GlobalRateLimit, isMeter) {
		return true
	}

	for _, limits := range c.Plans {
		if !slices.ContainsFunc(limits, isMeter) {
			return false
		}
	}
	return len(c.Plans) > 0 && r.Plans && r.canNameUser()
}

func (c *Config) limitsOfPlans() RateLimits {
	return slices.Concat(slices.Collect(maps.Values(c.Plans))...)
}

// isAllowance reports whether a limit counts or bounds how much a caller is served, instead of only bounding the load.
func isAllowance(l RateLimit) bool {
	isRateOfCaller := l.Concurrency == 0 && l.FailureCodes() == nil && l.KeyBy.Scope() != limiter.ScopeGlobal
	return !l.Shadow && !l.IsConditional() && (l.Quota != 0 || isRateOfCaller)
}
