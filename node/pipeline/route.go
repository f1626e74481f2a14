package pipeline

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/limits"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// findRoute selects the route by method, host, path and headers.
func (req *request) findRoute() error {
	h := &req.ctx.Request.Header
	route, err := req.snapshot.Find(req.Method, req.Host, req.Path, h)
	if err != nil {
		return err
	}
	if req.MethodOverride != "" && !req.leadsTo(route, req.MethodOverride, req.Path) {
		header.Delete(h, func(_, _ []byte, class header.Class) bool { return class.Has(header.MethodOverride) })
		// The deleted header may have selected the route.
		if route, err = req.snapshot.Find(req.Method, req.Host, req.Path, h); err != nil {
			return err
		}
	}
	if err := req.readDestination(route); err != nil {
		return err
	}
	req.route, req.label, req.cors = route, route.Label, route.CORS
	req.applyGRPCTimeout()
	req.limits.Begin(req.pipeline.enforcer, route.Limits, limits.Caller{
		IP: req.Client.IP, Header: h, Principal: &req.principal, HasMethodOverride: req.MethodOverride != "", Span: &req.span, Queue: req,
	})
	return nil
}

// leadsTo reports whether the request would also take this route with another method or path.
func (req *request) leadsTo(route *routes.Route, method, path string) bool {
	other, _ := req.snapshot.Find(method, req.Host, path, &req.ctx.Request.Header)
	return other == route
}

// readDestination reads the second path of a COPY or MOVE request, to which WebDAV servers write (RFC 4918 section 10.3).
// It must be on the same host and route. Otherwise, a client could change files on a protected route through an open one.
func (req *request) readDestination(route *routes.Route) error {
	isCopy := func(method string) bool { return method == "COPY" || method == "MOVE" }
	if !isCopy(req.Method) && !isCopy(req.MethodOverride) {
		return nil
	}
	values := req.ctx.Request.Header.PeekAll("Destination")
	if len(values) == 0 {
		return nil
	}
	target, err := url.Parse(string(values[0]))
	if err != nil || len(values) > 1 || target.Opaque != "" {
		return fmt.Errorf("the header Destination must be one URL: %w", router.ErrBadPath)
	}
	path, err := router.CanonicalPath([]byte(cmp.Or(target.EscapedPath(), "/")))
	if err != nil {
		return err
	}
	if rest, hasPrefix := strings.CutPrefix(path, req.Client.Prefix+"/"); hasPrefix {
		path = "/" + rest // as the proxy in front has done with the path of the request
	}
	host, _ := header.SplitHost(target.Host) // many proxies leave the port out of Host
	publicHost, _ := header.SplitHost(req.Client.Host)
	if host != "" && !strings.EqualFold(host, publicHost) || !req.leadsTo(route, req.Method, path) {
		return problem.BadDestination.Because("the header Destination must name the same host, and a path of %s", route.Key)
	}
	req.destination = path
	return nil
}

// isPreflight reports whether the request is a CORS preflight that the gateway answers.
func (req *request) isPreflight() bool {
	if req.Method != fasthttp.MethodOptions {
		return false
	}
	h := &req.ctx.Request.Header
	method := h.Peek("Access-Control-Request-Method")
	if len(method) == 0 || len(h.Peek("Origin")) == 0 {
		return false
	}
	if route, err := req.snapshot.Match(string(method), req.Host, req.Path); err == nil {
		req.cors = route.CORS
	}
	return req.cors.IsEnabled()
}

func (req *request) respondToPreflight() error {
	req.label = labelPreflight
	req.ctx.Response.SetStatusCode(fasthttp.StatusNoContent)
	return nil
}

// originOf returns the origin of a request, and "" if it has none or several.
func originOf(h *fasthttp.RequestHeader) string {
	origin, _ := onlyValue(h.PeekAll("Origin"))
	return string(origin)
}
