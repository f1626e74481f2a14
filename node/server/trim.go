package server

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// TrimAfterResponse keeps a request and its response from growing as fasthttp reuses them, see [header.TrimRequest].
// Each handler of a [fasthttp.Server] must call it last, including the ErrorHandler and the ExpectHandler: fasthttp
// reuses ctx even if the connection breaks before the main handler runs.
func TrimAfterResponse(ctx *fasthttp.RequestCtx) {
	// fasthttp closes the user values in their order, and the others still need the headers. So move this one to the
	// end if an earlier handler has set it.
	ctx.RemoveUserValue(trimmerKey{})
	ctx.SetUserValue(trimmerKey{}, trimmer{ctx})
}

type trimmerKey struct{}

type trimmer struct{ ctx *fasthttp.RequestCtx }

// Close implements [io.Closer].
func (t trimmer) Close() error {
	header.TrimRequest(&t.ctx.Request)
	header.TrimResponse(&t.ctx.Response)
	return nil
}
