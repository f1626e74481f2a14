package routes

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// GuardedMethodError means that a request misses a guard only by its method. It wraps a *[router.MethodError].
type GuardedMethodError struct {
	// Fallback is the broader route that would have forwarded the request.
	Fallback *Route

	guard *Route
}

func (e *GuardedMethodError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the reason, which names the setting.
func (e *GuardedMethodError) Unwrap() error {
	return setting.Errorf("%w; add the method to %s, or write a route for this path and method",
		&router.MethodError{Allow: e.guard.Config.Methods}, e.guard.Setting("methods"))
}

// checkNearMisses returns an error if the upstream may take a request for another route's, so that it would avoid the
// rules of that route. base is the route that matches the request, and variantOf selects the request's variant of a route.
func (s *Snapshot) checkNearMisses(method, host, path string, base *Route, variantOf func(*Route) *Route) error {
	route := variantOf(base)
	isLenient := base.Config.AllowAmbiguousPath

	// These can have rules for paths that the router does not know, such as one for /admin, which //admin would bypass.
	hasOwnRules := route.Access.Middleware != nil || route.Access.AuthService != nil
	if hasOwnRules && !isLenient && router.HasSecondReading(path) {
		return base.errAmbiguousPath()
	}

	var methodErr error
	isHarmless := func(miss router.NearMiss) bool {
		if s.Routes[miss.Route] == base || route.Redirect != nil {
			return true
		}
		other := variantOf(s.Routes[miss.Route])
		pattern := base.patterns.For(path)

		switch {
		case miss.By == router.ByMethod:
			// A guard with hosts comes even before a route without hosts that is written for this path and method.
			isIntended := slices.Contains(base.Config.Methods, method) && miss.Covers(pattern)
			if methodErr == nil && !isIntended && route.avoidsGuard(other) {
				methodErr = &GuardedMethodError{Fallback: route, guard: other}
			}
			return true
		case isLenient:
			return true
		case miss.By == router.ByPathInfo:
			return !route.avoidsGuard(other)
		default:
			// /a often redirects to /a/. That is harmless if /a/* has all the rules of /a.
			return router.SameLocation(pattern, miss.Pattern) && route.hasAllRules(other)
		}
	}

	if isLenient {
		s.lenient.IsAmbiguousAsWritten(method, host, path, isHarmless)
	} else if s.lenient.IsAmbiguous(method, host, path, isHarmless) {
		return base.errAmbiguousPath()
	}
	return methodErr
}

func (r *Route) errAmbiguousPath() error {
	return problem.AmbiguousPath.Because("%s is false", r.Setting("allow_ambiguous_path"))
}

// avoidsGuard reports whether r forwards a request without the fixed refusal, the access rules or the lockouts of
// another route. A refusal guards its path on every upstream, and the other rules only on their own.
func (r *Route) avoidsGuard(guard *Route) bool {
	if response := guard.Config.Respond; response != nil {
		return response.Status >= fasthttp.StatusBadRequest && r.Upstream != nil
	}

	isLockout := func(l *limits.Limit) bool { return len(l.Config.FailureCodes()) > 0 }
	lacksRules := !r.Access.includes(guard.Access) || slices.ContainsFunc(r.missingLimits(guard), isLockout)
	return lacksRules && r.Config.SharesUpstream(guard.Config)
}

// hasAllRules reports whether r is at least as strict as another route, also in its rate limits.
func (r *Route) hasAllRules(other *Route) bool {
	avoidsLimit := len(r.missingLimits(other)) > 0 && r.Config.SharesUpstream(other.Config)
	return r.Access.includes(other.Access) && !r.avoidsGuard(other) && !avoidsLimit
}

// missingLimits returns the limits that another route enforces, and for which r has none with the same settings.
func (r *Route) missingLimits(other *Route) (missing []*limits.Limit) {
	for _, limit := range other.Limits.All {
		isEqual := func(own *limits.Limit) bool { return reflect.DeepEqual(own.Config, limit.Config) }
		if !limit.Shadow && !slices.ContainsFunc(r.Limits.All, isEqual) {
			missing = append(missing, limit)
		}
	}
	return missing
}

// includes reports whether a has each rule that other has.
func (a Access) includes(other Access) bool {
	// Where other has no rule, any rule will do. The rest must be equal, and so must a field that is added later.
	if other.Auth.Verifier == nil || other.Auth.Optional {
		other.Auth.Verifier = a.Auth.Verifier
		other.Auth.Optional = a.Auth.Optional
	}
	other.Auth.Require = cmp.Or(other.Auth.Require, a.Auth.Require)
	other.AuthService = cmp.Or(other.AuthService, a.AuthService)
	other.Middleware = cmp.Or(other.Middleware, a.Middleware)
	other.addresses = cmp.Or(other.addresses, a.addresses)

	return a == other
}
