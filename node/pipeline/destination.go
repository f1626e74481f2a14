package pipeline

import (
	"cmp"
	"fmt"
	"net/url"

	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// checkDestination checks the second path of a COPY or MOVE request, to which WebDAV servers write (RFC 4918 section 10.3). Otherwise,
// a client could change files on a protected route through an open one. The upstream receives the path as it was checked.
func (req *request) checkDestination(route *Route) error {
	if req.method != "COPY" && req.method != "MOVE" || route.allowAmbiguousPath {
		return nil
	}
	h := &req.ctx.Request.Header
	values := h.PeekAll("Destination")
	if len(values) == 0 {
		return nil
	}
	target, err := url.Parse(string(values[0]))
	if err != nil || len(values) > 1 {
		return fmt.Errorf("the header Destination must be one URL: %w", router.ErrBadPath)
	}
	path, err := router.CanonicalPath([]byte(cmp.Or(target.EscapedPath(), "/")))
	if err != nil {
		return err
	}
	mayUse := func(i int) bool { return req.snapshot.Routes[i].isAsOpenAs(route, h) }
	i, err := req.snapshot.router.Match(req.method, req.host, path)
	if err != nil || !mayUse(i) || req.snapshot.lenient.IsAmbiguous(req.method, req.host, path, mayUse) {
		return route.refusals.ambiguousPath
	}
	h.Set("Destination", (&url.URL{Scheme: target.Scheme, Host: target.Host}).String()+path)
	return nil
}
