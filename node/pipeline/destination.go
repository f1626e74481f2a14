package pipeline

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// readDestination reads the second path of a COPY or MOVE request, to which WebDAV servers write (RFC 4918 section 10.3).
// It must be on the same host and route. Otherwise, a client could change files on a protected route through an open one.
func (req *request) readDestination(route *Route) error {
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
	if host != "" && !strings.EqualFold(host, publicHost) || !req.snapshot.leadsTo(route, req.Method, path, req) {
		return problem.BadDestination.Because("the header Destination must name the same host, and a path of %s", route.key)
	}
	req.destination = path
	return nil
}
