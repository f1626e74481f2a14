package pipeline

import (
	"bytes"
	"errors"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// preflightMethod returns the method that a CORS preflight asks for. It returns "" for other requests.
func (req *request) preflightMethod() string {
	h := &req.http.Request.Header
	if req.Method != fasthttp.MethodOptions || len(h.Peek("Origin")) == 0 {
		return ""
	}
	return string(h.Peek("Access-Control-Request-Method"))
}

// isPreflight reports whether the request is a CORS preflight that the gateway answers. For any preflight, it selects
// the CORS rules of the route that the announced request would take.
func (req *request) isPreflight() bool {
	method := req.preflightMethod()
	if method == "" {
		return false
	}

	if route, err := req.snapshot.Match(method, req.Host, req.Path); err == nil {
		req.response.useCORS(route.CORS)
	}
	return req.response.cors.IsEnabled()
}

// respondToPreflight responds with 204. [response.setOwnHeaders] adds the CORS headers later.
func (req *request) respondToPreflight() error {
	req.label = labelPreflight
	req.response.target.SetStatusCode(fasthttp.StatusNoContent)
	return nil
}

// originOf returns the origin of a request, and "" if it has none or several.
func originOf(h *fasthttp.RequestHeader) string {
	origin, _ := onlyValue(h.PeekAll("Origin"))
	return string(origin)
}

// routeForGuardedPreflight returns the route for a guarded preflight, and nil for any other request. findErr is the
// error of [routes.Snapshot.Find].
//
// A preflight is guarded if it was rejected only because a guard does not list OPTIONS. For example, a route that
// requires a token for GET /api/orders guards that path against the open route /api/*. If the upstream handles CORS
// itself, it must still get the browser's OPTIONS /api/orders, which then takes the open route.
func (req *request) routeForGuardedPreflight(findErr error) *routes.Route {
	guarded, ok := errors.AsType[*routes.GuardedMethodError](findErr)
	if !ok || req.preflightMethod() == "" {
		return nil
	}
	if bodySize(&req.http.Request) != 0 || req.MethodOverride != "" {
		return nil // no browser sends these
	}

	guard := guarded.Guard
	upstreamDoesCORS := guard.Upstream != nil && !guard.CORS.IsEnabled()
	if !upstreamDoesCORS || guard.CheckAddress(req.Client.IP) != nil {
		return nil
	}

	// The request that the preflight announces must have a route, or there is nothing to ask the upstream.
	_, err := req.snapshot.Find(req.preflightMethod(), req.Host, req.Path, req.Query, &req.http.Request.Header)
	if err != nil {
		return nil
	}
	return guarded.Fallback
}

// stripGuardedPreflight removes everything that an upstream does not need to answer a preflight. Otherwise, a client
// could pass parameters to the guarded handler, or try passwords despite a lockout.
func (req *request) stripGuardedPreflight() {
	req.isGuardedPreflight = true
	req.Query = ""
	req.sent.queryKey = ""

	header.Delete(&req.http.Request.Header, func(name, _ []byte, class header.Class) bool {
		isCORS := string(name) == fasthttp.HeaderOrigin || bytes.HasPrefix(name, []byte("Access-Control-Request-"))
		return !isCORS && !class.Has(header.Framing|header.HopByHop|header.Forwarding|header.Correlation)
	})
}

// forwardGuardedPreflight lets an upstream that does its own CORS answer a preflight, which never has credentials.
// Anybody can imitate a preflight, and some applications treat every method as GET. So the client gets only the status
// and the CORS headers.
func (req *request) forwardGuardedPreflight() error {
	if err := req.forward(); err != nil {
		return err
	}

	resp := req.response.target
	var received fasthttp.ResponseHeader
	resp.Header.CopyTo(&received)
	resp.Reset()
	req.exchange.Output = proxy.Output{} // otherwise the discarded body would count as cut short

	resp.SetStatusCode(received.StatusCode())
	for name, value := range received.All() {
		if routes.IsCORSHeader(name) || string(name) == fasthttp.HeaderVary {
			resp.Header.AddBytesKV(name, value)
		}
	}
	return nil
}
