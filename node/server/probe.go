package server

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/server/probe"
)

// isProbe reports whether OPTIONS * is a node's probe of the load balancer, see package probe.
func isProbe(ctx *fasthttp.RequestCtx) bool {
	h := &ctx.Request.Header
	return string(h.Peek("X-Request-Id")) == probe.RequestID && h.ContentLength() == 0 && !ConnOf(ctx).IsHTTP2()
}

// respondToProbe responds without the handler, which would log, count and trace the probe. Anybody can send one, so it
// also closes the connection: a stranger then gains no more than from a connection without a request.
func respondToProbe(ctx *fasthttp.RequestCtx) {
	ctx.SetStatusCode(fasthttp.StatusNoContent)
	ctx.Response.Header.Set("X-Request-Id", probe.RequestID)
	ctx.SetConnectionClose()
}
