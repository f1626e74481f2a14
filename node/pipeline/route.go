package pipeline

import (
	"cmp"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// findRoute selects the route by method, host, path, query and headers.
func (req *request) findRoute() error {
	h := &req.http.Request.Header
	route, err := req.snapshot.Find(req.Method, req.Host, req.Path, req.queryWithKey(true), h)
	if fallback := req.routeForGuardedPreflight(err); fallback != nil {
		route = fallback
		req.stripGuardedPreflight()
	} else if err != nil {
		return err
	}
	if req.MethodOverride != "" && !req.leadsTo(route, req.MethodOverride, req.Path) {
		header.Delete(h, func(_, _ []byte, class header.Class) bool { return class.Has(header.MethodOverride) })
		// The deleted header may have selected the route.
		if route, err = req.snapshot.Find(req.Method, req.Host, req.Path, req.queryWithKey(true), h); err != nil {
			return err
		}
	}
	if err := req.readDestination(route); err != nil {
		return err
	}
	req.label = route.Label
	req.useRoute(route)
	return nil
}

// useRoute prepares the later steps for a route.
func (req *request) useRoute(route *routes.Route) {
	h := &req.http.Request.Header
	req.route = route
	if req.grpc != "" && !route.ServesGRPC() {
		req.grpc = ""
	}
	req.response.useRoute(route, req.grpc)
	req.applyGRPCTimeout()
	if req.snapshot.HasCompression { // an entity tag can come back on another route, such as one for PUT
		req.response.negotiateCompression(req.limitAddr)
	}
	req.limits.Begin(req.pipeline.options.Limits, route.Limits, limits.Caller{
		IP:                req.Client.IP,
		Header:            h,
		Principal:         &req.principal,
		HasMethodOverride: req.MethodOverride != "",
		Span:              &req.span,
		Queue:             req,
		Values:            req,
		IsDryRun:          req.dryRun != nil,
	})
}

// leadsTo reports whether the request would also take this route with another method or path.
func (req *request) leadsTo(route *routes.Route, method, path string) bool {
	other, _ := req.snapshot.Find(method, req.Host, path, req.queryWithKey(true), &req.http.Request.Header)
	return other == route
}

// readDestination reads the second path of a COPY or MOVE request, to which WebDAV servers write (RFC 4918
// section 10.3). It must be on the same host and route. Otherwise, a client could change files on a
// protected route through an open one.
func (req *request) readDestination(route *routes.Route) error {
	isCopy := func(method string) bool { return method == "COPY" || method == "MOVE" }
	if !isCopy(req.Method) && !isCopy(req.MethodOverride) {
		return nil
	}
	values := req.http.Request.Header.PeekAll("Destination")
	if len(values) == 0 {
		return nil
	}
	target, err := url.Parse(string(values[0]))
	if err != nil || len(values) > 1 || target.Opaque != "" {
		return fmt.Errorf("the Destination header must be one URL: %w", router.ErrBadPath)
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
	if (host != "" && !strings.EqualFold(host, publicHost)) || !req.leadsTo(route, req.Method, path) {
		return problem.BadDestination.Because("the Destination header must name the same host, and a path of %s", setting.Path(route.Key))
	}
	req.destination = path
	return nil
}

// redirect responds with a redirect if the route has one, or if a trailing slash must be added or removed. It reports
// whether it has responded.
func (req *request) redirect() bool {
	resp := req.response.target
	route := req.route
	if to := route.Redirect.For(req.Path); to != nil {
		query := req.queryWithKey(!to.LeavesHost || req.snapshot.Config.APIKeyAuth.Forward)
		resp.SetStatusCode(route.Config.Redirect.Status)
		resp.Header.Set(fasthttp.HeaderLocation, to.Location(req.Client.Prefix, req.Path, query, req))
		routes.KeepPrivate(&resp.Header, to.Values)
		return true
	}
	var path string
	switch prefix := strings.TrimSuffix(route.Config.StripPrefix, "/"); {
	case req.Path == prefix: // at /rabbit, a browser would resolve the relative URL app.js to /app.js
		isPage := req.Method == fasthttp.MethodGet && problem.PrefersHTML(string(req.http.Request.Header.Peek("Accept")))
		path = prefix + "/"
		if !isPage || !req.leadsTo(route, req.Method, path) {
			return false
		}
		resp.Header.Set(fasthttp.HeaderVary, "Accept")
	case route.Config.TrailingSlash == "remove" && strings.HasSuffix(req.Path, "/"):
		path = strings.TrimRight(req.Path, "/")
		// The case above, or the redirect of another route, could add the slash again.
		other, err := req.snapshot.Match(req.Method, req.Host, cmp.Or(path, "/"))
		if path == "" || path == prefix || err != nil || other.Redirect != nil {
			return false
		}
	default:
		return false
	}
	resp.SetStatusCode(fasthttp.StatusPermanentRedirect)
	resp.Header.Set(fasthttp.HeaderLocation, reqvalue.WithoutHost(req.Client.Prefix+path)+req.queryWithKey(true))
	return true
}

// isPreflight reports whether the request is a CORS preflight that the gateway answers.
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

// respondOnHTTPPort answers ACME challenges on server.http_port, and redirects other requests there to https.
func (req *request) respondOnHTTPPort() (responded bool, err error) {
	server := &req.snapshot.Config.Server
	if server.HTTPPort == 0 || req.http.IsTLS() {
		return false, nil
	}
	// Without TLS, server.port is plain too. It only redirects if a trusted proxy has named the scheme.
	if req.conn.IsOnMainPort() && len(req.http.Request.Header.Peek("X-Forwarded-Proto")) == 0 {
		return false, nil
	}
	host, _ := header.SplitHost(strings.ToLower(req.Client.Host))
	if server.TLS.ACME.IsHTTPChallenge(host, req.Path) {
		req.label = labelHTTPPort
		if req.assumes("the ACME challenge is in progress") {
			return true, nil
		}
		answer, err := req.pipeline.options.HTTPChallenge(req.ctx, host, req.Path)
		if err != nil {
			return true, problem.NoRoute.Because("%v", err)
		}
		req.response.target.SetBodyString(answer)
		return true, nil
	}
	isProbe := (req.Path == "/health" || req.Path == "/ready") && (req.http.IsGet() || req.http.IsHead())
	// The scheme is https behind a trusted proxy that terminates TLS. A redirect would come back here forever.
	if !server.HTTPRedirect || req.Client.Scheme == "https" || isProbe {
		return false, nil
	}
	req.label = labelHTTPPort
	if host == "" {
		return true, problem.BadRequest.Because("the redirect of %s needs a Host header", setting.Path("server.http_port"))
	}
	// If the client has used a port other than http_port, something maps the ports, as Docker does with 80:8080. Then
	// server.port is not public either.
	if port := req.conn.MainPort(); server.TLS.IsEnabled() && port != 443 && req.Client.Port == strconv.Itoa(server.HTTPPort) {
		host += ":" + strconv.Itoa(port)
	}
	req.response.target.SetStatusCode(fasthttp.StatusPermanentRedirect)
	req.response.target.Header.Set("Location", "https://"+host+req.Client.Prefix+req.Path+req.queryWithKey(true))
	req.response.target.Header.Set("Cache-Control", "private") // the client has chosen the host
	return true, nil
}
