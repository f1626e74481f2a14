package routes

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// GuardedMethodError means that a request misses a guard only by its method. It wraps a *[router.MethodError].
//
// A guard is a route whose rules a request must not avoid by taking a broader route. For example, if GET /admin requires
// a token and /* is open, then POST /admin would take the open route, and the upstream may serve it like a GET.
type GuardedMethodError struct {
	// Fallback is the broader route that would have forwarded the request.
	Fallback *Route
	// Guard is the route that does not list the method.
	Guard *Route
}

func (e *GuardedMethodError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the reason, which names the setting.
func (e *GuardedMethodError) Unwrap() error {
	return setting.Errorf("%w; add the method to %s, or write a route for this path and method",
		&router.MethodError{Allow: e.Guard.Config.Methods}, e.Guard.Setting("methods"))
}

// checkNearMisses returns an error if the upstream may treat a request as if it belonged to another route, whose rules
// the request has avoided. For example, /ADMIN does not match the route /admin, but some servers ignore the case.
//
// base is the route that matches the request, and variantOf selects the request's variant of a route.
func (s *Snapshot) checkNearMisses(method, host, path string, base *Route, variantOf func(*Route) *Route) error {
	route := variantOf(base)
	allowsAmbiguousPath := base.Config.AllowAmbiguousPath

	// Middleware and an authorization service can have rules for paths that the router does not know. For example,
	// //admin would bypass their rule for /admin.
	hasExternalRules := route.Access.Middleware != nil || route.Access.AuthService != nil
	if hasExternalRules && !allowsAmbiguousPath && router.HasSecondReading(path) {
		return base.errAmbiguousPath()
	}

	check := func(miss router.NearMiss) error {
		if s.Routes[miss.Route] == base || route.Redirect != nil {
			return nil
		}
		other := variantOf(s.Routes[miss.Route])
		pattern := base.patterns.For(path)

		switch {
		case miss.By == router.ByMethod:
			// A guard with hosts is a near miss even if a route without hosts is written for this very path and
			// method. Such a route is meant to get the request.
			isIntended := slices.Contains(base.Config.Methods, method) && miss.Covers(pattern)
			if !isIntended && route.avoidsGuard(other) {
				return &GuardedMethodError{Fallback: route, Guard: other}
			}
		case allowsAmbiguousPath:
			return nil // with allow_ambiguous_path, only the method is checked
		case miss.By == router.ByPathInfo:
			if route.avoidsGuard(other) {
				return router.ErrAmbiguous
			}
		default:
			// Two near misses are to be expected: /a often redirects to /a/, and an upstream with routes for both
			// /b/* and /B/* evidently distinguishes them.
			isExpected := router.SameLocation(pattern, miss.Pattern) ||
				(base.hasTwin && !router.HasSecondReading(path))
			if !isExpected || !route.hasAllRules(other) {
				return router.ErrAmbiguous
			}
		}
		return nil
	}

	if allowsAmbiguousPath {
		return s.lenient.CheckAsWritten(method, host, path, check)
	}
	err := s.lenient.Check(method, host, path, check)
	if errors.Is(err, router.ErrAmbiguous) {
		return base.errAmbiguousPath()
	}
	return err
}

// errAmbiguousPath returns the error for an ambiguous path, with the setting that would allow it.
func (r *Route) errAmbiguousPath() error {
	return problem.AmbiguousPath.Because("%s is false", r.Setting("allow_ambiguous_path"))
}

// avoidsGuard reports whether r forwards a request that guard would reject with a fixed response, or would check with
// access rules or lockouts that r lacks. A fixed rejection guards its path on every upstream. The other rules only
// guard the upstream of their own route.
func (r *Route) avoidsGuard(guard *Route) bool {
	if response := guard.Config.Respond; response != nil {
		return response.Status >= fasthttp.StatusBadRequest && r.Upstream != nil
	}

	isLockout := func(l *limits.Limit) bool { return len(l.Config.FailureCodes()) > 0 }
	lacksRules := !r.hasAccessRules(guard) || slices.ContainsFunc(r.missingLimits(guard), isLockout)
	return lacksRules && r.Config.SharesUpstream(guard.Config)
}

// hasAllRules reports whether r is at least as strict as another route, also in its rate limits.
func (r *Route) hasAllRules(other *Route) bool {
	avoidsLimit := len(r.missingLimits(other)) > 0 && r.Config.SharesUpstream(other.Config)
	return r.hasAccessRules(other) && !r.avoidsGuard(other) && !avoidsLimit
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

// hasAccessRules reports whether r has each access rule of another route.
func (r *Route) hasAccessRules(other *Route) bool {
	own := r.Access
	needed := other.Access

	// Where the other route has no rule, any rule will do, so copy it from r. All other fields must be equal, including
	// any that are added later.
	if needed.Auth.Verifier == nil || needed.Auth.Optional {
		needed.Auth.Verifier = own.Auth.Verifier
		needed.Auth.Optional = own.Auth.Optional
	}
	if r.hasRequirements(other) {
		needed.Auth.Require = own.Auth.Require
	}
	needed.AuthService = cmp.Or(needed.AuthService, own.AuthService)
	needed.Middleware = cmp.Or(needed.Middleware, own.Middleware)
	needed.addresses = cmp.Or(needed.addresses, own.addresses)

	return own == needed
}

// hasRequirements reports whether r demands the issuers, claims and scopes that another route demands, and maybe more.
func (r *Route) hasRequirements(other *Route) bool {
	if len(other.Config.Issuers) > 0 && !slices.Equal(r.Config.Issuers, other.Config.Issuers) {
		return false
	}

	own := r.Config.Require
	needed := other.Config.Require
	if own == nil || needed == nil {
		return needed == nil
	}

	for claim, values := range needed.Claims {
		if !slices.Equal(own.Claims[claim], values) {
			return false
		}
	}
	for scope := range strings.FieldsSeq(needed.Scope) {
		if !slices.Contains(strings.Fields(own.Scope), scope) {
			return false
		}
	}
	return true
}
