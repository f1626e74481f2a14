package response

import (
	"errors"
	"math"
	"strconv"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// SetOwnHeaders sets the request ID, the CORS headers, the rate limit headers and Retry-After, and replaces the
// upstream's values for them, except for the headers of a tighter rate limit. It also adds cookies, which are the
// Set-Cookie values of the authorization service.
func (r *Writer) SetOwnHeaders(reservations *limits.Reservations, cookies []string, isPreflight bool) {
	h := r.Header()
	isUpstreamTighter := reservations.IsUpstreamTighter(h)
	deleteOwnHeaders(h, r.cors.IsEnabled(), reservations.HasHeaders() && !isUpstreamTighter)

	h.SetCanonical([]byte("X-Request-Id"), []byte(r.requestID))
	r.cors.Apply(r.origin, h, isPreflight)
	for _, cookie := range cookies {
		h.Add(fasthttp.HeaderSetCookie, cookie)
	}
	reservations.SetHeaders(h, isUpstreamTighter)
	if r.err == nil {
		return
	}

	setRetryAfter(h, r.problem, r.err)

	// The retry information in a gRPC error is derived from the headers above, so it is added last. gRPC-Web also needs
	// the status in the body.
	if r.grpc != "" {
		grpc.SetRetryInfo(h, r.problem.Status, r.problem.Title)
		if r.grpc != grpc.Native {
			r.grpc.SetStatusBody(&r.http.Response)
		}
	}
}

// deleteOwnHeaders removes the upstream's headers that the gateway sets itself: the request ID, and optionally the
// headers for CORS and for rate limits.
func deleteOwnHeaders(h *fasthttp.ResponseHeader, cors, rateLimits bool) {
	var stack [8]string
	names := stack[:0]
	for name := range h.All() {
		isOwn := string(name) == "X-Request-Id" ||
			(cors && routes.IsCORSHeader(name)) ||
			(rateLimits && limits.IsHeader(name))
		if isOwn {
			names = append(names, string(name))
		}
	}

	for _, name := range names {
		h.Del(name)
	}
}

// setRetryAfter sets Retry-After if err means that the request cannot be forwarded at the moment. p is the
// problem for err.
func setRetryAfter(h *fasthttp.ResponseHeader, p *problem.Problem, err error) {
	// Floods are made of other errors, so do not search those.
	if p.Status != fasthttp.StatusServiceUnavailable && p != problem.TooManyConnections {
		return
	}

	if open, ok := errors.AsType[*proxy.OpenError](err); ok {
		h.Set("Retry-After", strconv.Itoa(int(math.Ceil(open.RetryAfter.Seconds()))))
		return
	}

	isTemporary := errors.Is(err, problem.Overloaded) ||
		errors.Is(err, problem.UsageUnavailable) ||
		errors.Is(err, proxy.ErrNoBackend) ||
		errors.Is(err, problem.TooManyConnections) ||
		errors.Is(err, proxy.ErrClientLimit)
	if isTemporary {
		h.Set("Retry-After", "1")
	}
}

// ApplyHeaderRules applies the response_headers of the route. An error without a route gets the rules in defaults.
// isRejected means that the authorization service has rejected the request, which counts as an error with any status.
func (r *Writer) ApplyHeaderRules(isRejected bool, values reqvalue.Source) {
	h := r.Header()

	if r.route != nil && !r.isDocument {
		isError := isRejected || r.Status() >= fasthttp.StatusBadRequest
		r.route.ResponseHeaders.Response(h, isError, values)
		rewrite.SetCookieAttributes(h, r.route.Config.ResponseHeaders.Cookies)
	} else if r.err != nil {
		const isError = true
		r.settings.ErrorHeaders.Response(h, isError, values)
	}
}

// SendInterim sends a 1xx response of the upstream to the client. hasRateLimits says whether the gateway sets the
// headers for rate limits itself.
func (r *Writer) SendInterim(h *fasthttp.ResponseHeader, hasRateLimits bool) {
	deleteOwnHeaders(h, r.cors.IsEnabled(), hasRateLimits)
	r.route.ResponseHeaders.Interim(h)
	r.conn.SendInterim(h)
}

// originOf returns the origin of a request, and "" if it has none or several.
func originOf(h *fasthttp.RequestHeader) string {
	origins := header.Values(h, "Origin")
	if len(origins) != 1 {
		return ""
	}
	return string(origins[0])
}
