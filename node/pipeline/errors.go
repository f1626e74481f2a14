package pipeline

import (
	"context"
	"errors"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// problemOf returns the problem, with its status and code, that the client gets for an error. The steps return problems
// themselves, so this function mainly translates the errors of other packages. An unknown error is [problem.Internal].
func problemOf(err error) *problem.Problem {
	if p, ok := errors.AsType[*problem.Problem](err); ok {
		return p
	}
	if rejected, ok := errors.AsType[*middleware.Error](err); ok {
		return rejected.Problem()
	}
	if _, ok := errors.AsType[*router.MethodError](err); ok {
		return problem.MethodNotAllowed
	}

	translations := []struct {
		err     error
		problem *problem.Problem
	}{
		{router.ErrBadPath, problem.BadPath},
		{router.ErrNoRoute, problem.NoRoute},
		{forwardauth.ErrUnavailable, problem.AuthUnavailable},
		{auth.ErrMissing, problem.TokenMissing},
		{auth.ErrInvalid, problem.TokenInvalid},
		{auth.ErrForbidden, problem.Forbidden},
		{auth.ErrUnavailable, problem.KeysUnavailable},
		{auth.ErrNotLoaded, problem.KeysUnavailable},
		{proxy.ErrUpstreamIncomplete, problem.UpstreamFailed},
		{context.Canceled, problem.ClientClosedRequest},
		{proxy.ErrUpstream, problem.UpstreamFailed},
		{proxy.ErrNoBackend, problem.NoUpstream},
		{proxy.ErrCircuitOpen, problem.CircuitOpen},
		{proxy.ErrClientLimit, problem.TooManyConnections},
		{proxy.ErrHeaderTooLarge, problem.HeadersTooLarge},
		{proxy.ErrTimeout, problem.UpstreamTimeout},
		{context.DeadlineExceeded, problem.UpstreamTimeout},
		{cache.ErrNotStored, problem.NotCached},
	}
	for _, known := range translations {
		if errors.Is(err, known.err) {
			return known.problem
		}
	}

	return problem.Internal
}

// allowedMethods returns the Allow header for a 405. The default is the methods of the built-in endpoints.
func allowedMethods(err error) string {
	if method, ok := errors.AsType[*router.MethodError](err); ok {
		return strings.Join(method.Allow, ", ")
	}
	return "GET, HEAD"
}
