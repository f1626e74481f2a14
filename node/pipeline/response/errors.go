package response

import (
	"context"
	"errors"
	"strings"
	"time"
	"unicode"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/forwardauth"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// ProblemOf returns the problem, with its status and code, that the client gets for an error. The steps return problems
// themselves, so this function mainly translates the errors of other packages. An unknown error is [problem.Internal].
func ProblemOf(err error) *problem.Problem {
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
		{proxy.ErrOverloaded, problem.Overloaded}, // it wraps the next one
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

// SetError replaces the response with the problem for err: a gRPC status, an HTML page for a browser, or JSON. The
// built-in HTML page shows retryAfter.
func (r *Writer) SetError(err error, retryAfter time.Duration) {
	p := ProblemOf(err)
	if p == problem.TooManyConnections {
		err = problem.WithProxyHint(err)
	}
	r.err = err
	r.problem = p

	resp := &r.http.Response
	resp.Reset()
	resp.SetStatusCode(p.Status)
	resp.Header.SetCanonical([]byte("Cache-Control"), []byte("no-store"))
	if r.grpc != "" {
		r.grpc.SetError(&resp.Header, p.Status, p.Title)
		return
	}

	resp.Header.SetContentType(problem.ContentType)
	resp.Header.SetCanonical([]byte("X-Content-Type-Options"), []byte("nosniff"))
	switch {
	case p.Status == fasthttp.StatusUnauthorized, p == problem.Forbidden:
		if p != problem.Forbidden && r.settings.AcceptsBasic(r.route) {
			resp.Header.Add("WWW-Authenticate", `Basic realm="api-gateway"`)
		}
		resp.Header.Add("WWW-Authenticate", r.bearerChallenge(p))
	case p.Status == fasthttp.StatusMethodNotAllowed:
		resp.Header.Set("Allow", allowedMethods(err))
	}

	custom := r.settings.ErrorPages
	wantsPage := problem.PrefersHTML(string(header.Get(&r.http.Request.Header, "Accept")))
	switch {
	case wantsPage && custom.HTML != "":
		resp.Header.SetContentType(problem.PageType)
		resp.SetBodyRaw(p.FillHTML(custom.HTML, r.requestID))
	case wantsPage:
		const policy = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"
		resp.Header.SetContentType(problem.PageType)
		resp.Header.Set("Content-Security-Policy", policy)
		resp.SetBodyRaw(p.Page(r.requestID, retryAfter))
	case custom.JSON != "":
		resp.Header.SetContentType("application/json")
		resp.SetBodyRaw(p.FillJSON(custom.JSON, r.requestID))
	default:
		var stack [256]byte
		resp.SetBody(p.AppendBody(stack[:0], r.requestID))
	}
}

// bearerChallenge returns the value of WWW-Authenticate (RFC 6750 section 3, RFC 9728 section 5.1).
func (r *Writer) bearerChallenge(p *problem.Problem) string {
	text := `Bearer realm="api-gateway"`

	switch p {
	case problem.TokenInvalid:
		text += `, error="invalid_token"`
	case problem.Forbidden:
		text += `, error="insufficient_scope"`
	}

	if r.route == nil {
		return text
	}
	if required := r.route.Config.Require; required != nil {
		text += scopeParameter(required.Scope)
	}
	if url := r.route.Config.ResourceMetadata; url != "" {
		text += `, resource_metadata="` + url + `"`
	}
	return text
}

// scopeParameter returns the parameter of a challenge that tells an OAuth client which scopes to ask for, with its
// leading comma. It returns "" if there are no scopes, or if a header cannot hold them.
func scopeParameter(scopes string) string {
	scopes = strings.Join(strings.Fields(scopes), " ") // the configuration may separate them by any white space
	if scopes == "" || strings.ContainsFunc(scopes, unicode.IsControl) {
		return ""
	}

	// OAuth allows neither character in a scope, but require.scope does.
	scopes = strings.ReplaceAll(scopes, `\`, `\\`)
	scopes = strings.ReplaceAll(scopes, `"`, `\"`)
	return `, scope="` + scopes + `"`
}

// ShortenError replaces the body that SetError has written with the short built-in JSON. It is used when there is no
// memory for the body, which can be large if it comes from a template in error_pages.
func (r *Writer) ShortenError() {
	r.Header().SetContentType(problem.ContentType)
	r.http.Response.SetBodyRaw(r.problem.Body(r.requestID))
}

// SetServiceRejection copies the answer with which the authorization service has rejected the request to the client's
// response. cause is for the access log. A gRPC client would not understand that answer, so for gRPC it returns a 401
// or 403 problem instead, with which the caller must respond.
func (r *Writer) SetServiceRejection(answer *fasthttp.Response, cause error) error {
	r.serviceError = cause

	if r.grpc != "" {
		if answer.StatusCode() == fasthttp.StatusForbidden {
			return problem.Forbidden
		}
		return problem.TokenMissing
	}

	answer.CopyTo(&r.http.Response)
	r.Header().Set("Cache-Control", "no-store") // the answer is for this client only
	return nil
}
