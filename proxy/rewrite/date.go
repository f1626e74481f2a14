package rewrite

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// ResetResponse empties r before an upstream's response is read into it. Unlike a plain Reset, it makes r keep the
// upstream's Date header.
func ResetResponse(r *fasthttp.Response) {
	r.Reset()
	headerWithoutDate().CopyTo(&r.Header)
}

// RenewHeader is like [ResetResponse] for only a header, and also frees its buffers.
func RenewHeader(h *fasthttp.ResponseHeader) {
	*h = fasthttp.ResponseHeader{}
	headerWithoutDate().CopyTo(h)
}

// headerWithoutDate returns an empty response header in which fasthttp's automatic Date is switched off. CopyTo passes
// that setting on to copies.
//
// By default, fasthttp replaces Date with the current time. It has no method to switch that off for one response, only
// an option for a whole server, which would leave the gateway's own responses without a Date. So a throwaway server
// with this option answers one request in memory, and its response header is kept as the template.
var headerWithoutDate = sync.OnceValue(func() *fasthttp.ResponseHeader { //nolint:gochecknoglobals // a constant
	header := &fasthttp.ResponseHeader{}
	server := fasthttp.Server{
		NoDefaultDate:         true,
		NoDefaultContentType:  true,
		NoDefaultServerHeader: true,
		Handler:               func(ctx *fasthttp.RequestCtx) { ctx.Response.Header.CopyTo(header) },
	}

	_ = server.ServeConn(&memoryConn{request: strings.NewReader("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")})
	return header
})

// memoryConn is a fake connection for headerWithoutDate. Reads return one request, and writes are discarded.
type memoryConn struct {
	net.Conn // for the methods that are not used
	request  io.Reader
}

func (c *memoryConn) Read(p []byte) (int, error)  { return c.request.Read(p) }
func (c *memoryConn) Write(p []byte) (int, error) { return len(p), nil }
func (c *memoryConn) Close() error                { return nil }

// AddDate adds the current time to a response without Date, as RFC 9110 section 6.6.1 demands.
//
// fasthttp ignores a Date that it has not parsed itself. So AddDate serializes the header, appends the field, and
// parses the result. If that fails, the header stays as it was.
func AddDate(h *fasthttp.ResponseHeader, now time.Time) {
	var old fasthttp.ResponseHeader
	h.CopyTo(&old)

	text := bytes.Clone(old.Header())
	text = bytes.TrimSuffix(text, []byte("\r\n")) // the empty line after the fields
	text = append(text, "Date: "...)
	text = fasthttp.AppendHTTPDate(text, now)
	text = append(text, "\r\n\r\n"...)

	if err := h.Read(bufio.NewReaderSize(bytes.NewReader(text), len(text))); err != nil {
		old.CopyTo(h)
		return
	}
	header.CopyTrailers(&old, h)
}
