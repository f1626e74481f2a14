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

// routeForGuardedPreflight returns the route for a preflight that was refused only because a guard does not list
// OPTIONS. For other requests and errors, it returns nil.
func (req *request) routeForGuardedPreflight(refusal error) *routes.Route {
	guarded, ok := errors.AsType[*routes.GuardedMethodError](refusal)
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

// stripGuardedPreflight removes all that an upstream does not need to answer a preflight. Otherwise, a client could pass
// parameters to the guarded handler, or try passwords despite a lockout.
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
