package server

import (
	"fmt"

	"github.com/valyala/fasthttp"
)

// SendInterim sends a 1xx response. It must not be called after the handler has returned, nor for HTTP/1.0 clients.
//
// It drops the response if the request was pipelined, because the rest of the previous response may still be in
// fasthttp's write buffer.
func (c *Conn) SendInterim(h *fasthttp.ResponseHeader) {
	if c.stream != nil {
		c.stream.SendInterim(h)
		return
	}
	if c.isPipelined {
		return
	}

	status := h.StatusCode()
	text := fmt.Appendf(nil, "HTTP/1.1 %d %s\r\n", status, fasthttp.StatusMessage(status))
	for name, value := range h.All() {
		text = fmt.Appendf(text, "%s: %s\r\n", name, value)
	}
	text = append(text, "\r\n"...)

	if _, err := c.Write(text); err != nil {
		c.Abort() // part of the text may have been sent, so no other response can follow
	}
}
