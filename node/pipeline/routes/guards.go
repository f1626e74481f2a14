package routes

import (
	"errors"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// GuardedMethodError means that a request has the path of a guard, but a method that the guard does not list. It wraps
// a *[router.MethodError].
//
// A guard is a route whose rules a request must not avoid by taking a broader route. For example, if GET /admin
// requires a token and /* is open, then POST /admin would take the open route, and the upstream may serve it like a
// GET.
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
// Such another route is called a near miss. base is the route that the router has matched, and variantOf selects the
// variant of a route that the request's headers and query ask for.
func (s *Snapshot) checkNearMisses(method, host, path string, base *Route, variantOf func(*Route) *Route) error {
	route := variantOf(base)
	allowsAmbiguousPath := base.Config.AllowAmbiguousPath

	// Middleware and an authorization service can have their own rules for paths, which the gateway cannot see. So on
	// their routes, reject every path that some servers read differently. For example, //admin would bypass their rule
	// for /admin.
	hasExternalRules := route.Access.Middleware != nil || route.Access.AuthService != nil
	if hasExternalRules && !allowsAmbiguousPath && router.HasSecondReading(path) {
		return base.errAmbiguousPath()
	}

	check := func(miss router.NearMiss) error {
		otherBase := s.Routes[miss.Route]
		if otherBase == base || route.Redirect != nil {
			return nil
		}
		other := variantOf(otherBase)
		pattern := base.patterns.For(path)

		switch {
		case miss.By == router.ByMethod:
			if !base.Config.IsWrittenFor(method, pattern, miss) && s.rulesOf(route).AvoidsGuard(s.rulesOf(other)) {
				return &GuardedMethodError{Fallback: route, Guard: other}
			}
		case allowsAmbiguousPath:
			return nil // with allow_ambiguous_path, only the method is checked
		case miss.By == router.ByPathInfo: // the path continues after a file name, as in /admin.php/x
			if s.rulesOf(route).AvoidsGuardByPath(s.rulesOf(other)) {
				return router.ErrAmbiguous
			}
		case miss.By == router.BySuffix: // as in /admin.json
			if s.rulesOf(route).AvoidsGuardByPath(s.rulesOf(other)) {
				return other.errAmbiguousSuffix()
			}
		default:
			// The path differs only in spelling. That is legitimate in two cases: /a often redirects to /a/, and if
			// there are routes for both /b/* and /B/*, the upstream evidently distinguishes them. Even then, the
			// matched route must be at least as strict as the other one.
			isExpected := router.SameLocation(pattern, miss.Pattern) ||
				(base.hasTwin && !router.HasSecondReading(path))
			if isExpected && s.rulesOf(route).IsAsStrictAs(s.rulesOf(other)) {
				return nil
			}

			// Any other spelling is harmless if both routes have the same rules. The base routes count too, because
			// their limits and CORS rules apply to their variants. But with "..", a client could reach one resource
			// through every such route, and use the rate limit of each.
			avoidsNothing := s.rulesOf(base).CanReplace(s.rulesOf(otherBase)) &&
				s.rulesOf(route).CanReplace(s.rulesOf(other))
			if avoidsNothing && !router.MayTraverse(path) {
				return router.ErrSkipRoute
			}
			return router.ErrAmbiguous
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

func (s *Snapshot) rulesOf(r *Route) *config.RouteRules { return s.rules[r.index] }

// errAmbiguousPath returns the error for an ambiguous path, with the setting that would allow it.
func (r *Route) errAmbiguousPath() error {
	return problem.AmbiguousPath.Because("%s is false", r.Setting("allow_ambiguous_path"))
}

// errAmbiguousSuffix returns the error for a path that misses the guard r only by its suffix. It does not suggest
// allow_ambiguous_path, which would open the guard to every suffix.
func (r *Route) errAmbiguousSuffix() error {
	return problem.AmbiguousSuffix.Because("without its suffix, the path matches %s, which is protected; "+
		"if it is another resource, write a route for this path", r.Setting("path"))
}
