package pipeline

import (
	"context"
	"errors"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// problemOf returns what clients learn about an error. The steps return problems themselves; this adds the errors of
// other packages.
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
	for _, known := range []struct {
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
		{context.Canceled, problem.ClientClosedRequest},
		{proxy.ErrUpstream, problem.UpstreamFailed},
		{proxy.ErrNoBackend, problem.NoUpstream},
		{proxy.ErrCircuitOpen, problem.CircuitOpen},
		{proxy.ErrClientLimit, problem.TooManyConnections},
		{proxy.ErrHeaderTooLarge, problem.HeadersTooLarge},
		{proxy.ErrTimeout, problem.UpstreamTimeout},
		{context.DeadlineExceeded, problem.UpstreamTimeout},
		{cache.ErrNotStored, problem.NotCached},
	} {
		if errors.Is(err, known.err) {
			return known.problem
		}
	}
	return problem.Internal
}

// respondWithError replaces the response with a problem.
func (req *request) respondWithError(err error) {
	p := problemOf(err)
	resp := &req.http.Response
	if p == problem.TooManyConnections {
		err = problem.WithProxyHint(err)
	}
	req.outcome.err = err
	resp.Reset()
	resp.SetStatusCode(p.Status)
	resp.Header.Set("Cache-Control", "no-store")
	if req.grpc() != "" {
		req.grpc().SetError(&req.http.Response.Header, p.Status, p.Title)
		return
	}
	resp.Header.SetContentType(problem.ContentType)
	resp.Header.Set("X-Content-Type-Options", "nosniff")
	switch {
	case p.Status == fasthttp.StatusUnauthorized, p == problem.Forbidden:
		if p != problem.Forbidden && req.acceptsBasic() {
			resp.Header.Add("WWW-Authenticate", `Basic realm="api-gateway"`)
		}
		resp.Header.Add("WWW-Authenticate", req.challenge(p))
	case p.Status == fasthttp.StatusMethodNotAllowed:
		resp.Header.Set("Allow", allowedMethods(err))
	}
	switch custom, isPage := req.snapshot.ErrorPages, problem.PrefersHTML(string(req.http.Request.Header.Peek("Accept"))); {
	case isPage && custom.HTML != "":
		resp.Header.SetContentType(problem.PageType)
		resp.SetBodyRaw(p.FillHTML(custom.HTML, req.id))
	case isPage:
		resp.Header.SetContentType(problem.PageType)
		resp.Header.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'")
		resp.SetBodyRaw(p.Page(req.id, req.limits.Decision.RetryAfter))
	case custom.JSON != "":
		resp.Header.SetContentType("application/json")
		resp.SetBodyRaw(p.FillJSON(custom.JSON, req.id))
	default:
		resp.SetBodyRaw(p.Body(req.id))
	}
}

// challenge returns the value of WWW-Authenticate (RFC 6750 section 3, RFC 9728 section 5.1).
func (req *request) challenge(p *problem.Problem) string {
	text := `Bearer realm="api-gateway"`
	switch p {
	case problem.TokenInvalid:
		text += `, error="invalid_token"`
	case problem.Forbidden:
		text += `, error="insufficient_scope"`
	}
	if req.route != nil && req.route.Config.ResourceMetadata != "" {
		text += `, resource_metadata="` + req.route.Config.ResourceMetadata + `"`
	}
	return text
}

func allowedMethods(err error) string {
	if method, ok := errors.AsType[*router.MethodError](err); ok {
		return strings.Join(method.Allow, ", ")
	}
	return "GET, HEAD"
}

// explainReadError adds the setting to an error of package server, which does not know the configuration.
func explainReadError(err error, c *config.Server) error {
	switch {
	case errors.Is(err, problem.TooManyConnections):
		return problem.TooManyConnections.Because("%s is %d", setting.Path("server.max_connections_per_client"), c.MaxConnectionsPerClient)
	case err == problem.HeadersTooLarge: //nolint:errorlint // a wrapped one already names its bound
		return problem.HeadersTooLarge.Because("%s is %d", setting.Path("server.max_header_bytes"), c.MaxHeaderBytes)
	case errors.Is(err, problem.RequestTimeout):
		return problem.RequestTimeout.Because("%s is %d", setting.Path("server.read_timeout_ms"), c.ReadTimeoutMS)
	}
	return err
}

// errorForLimits returns the error of the request for a [limits.Result].
func (req *request) errorForLimits() error {
	if _, isOfMiddleware := errors.AsType[*middleware.Error](req.outcome.err); isOfMiddleware {
		return limits.ErrMiddleware
	}
	return req.outcome.err
}
