package proxy

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// maxInterim limits the number of 1xx responses before the final one. Some servers send one every few seconds while they work.
const maxInterim = 1000

// InterimSender passes 1xx responses of the upstream to the client.
type InterimSender interface {
	// SendInterim gets a header of its own, without those that describe the connection. If the request has a body stream, the call can come
	// from another goroutine than that of [Forwarder.Forward], but it ends before Forward does.
	SendInterim(h *fasthttp.ResponseHeader)
}

// passInterim passes a 1xx response on. It drops a 100, because the gateway has already asked the client for its body, and a 101 that nobody has
// asked for.
func (ex *Exchange) passInterim(h *fasthttp.ResponseHeader) {
	if ex.Interim == nil || h.StatusCode() <= fasthttp.StatusSwitchingProtocols {
		return
	}
	interim := new(fasthttp.Response) // the next response is read into h
	h.CopyTo(&interim.Header)
	interim.Header.SetNoDefaultContentType(true)
	rewrite.CleanResponse(interim)
	for _, name := range []string{fasthttp.HeaderContentLength, fasthttp.HeaderTransferEncoding, fasthttp.HeaderTrailer} {
		interim.Header.Del(name) // a client would wait for a body
	}
	ex.Interim.SendInterim(&interim.Header)
}
