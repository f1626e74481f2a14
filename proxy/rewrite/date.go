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

// ResetResponse empties r for the response of an upstream, so that it keeps the Date that is read into it.
func ResetResponse(r *fasthttp.Response) {
	r.Reset()
	headerWithoutDate().CopyTo(&r.Header)
}

// headerWithoutDate returns an empty header to which fasthttp adds no Date. Its copies inherit that.
//
// By default, fasthttp replaces Date with the current time. Only its server can switch that off, and then responses of
// the gateway itself would have no Date. So a server with this option responds to one request in memory, and its header
// is the template for all responses of upstreams.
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

// memoryConn is a connection with one request. What is written to it is dropped.
type memoryConn struct {
	net.Conn // for the methods that are not used
	request  io.Reader
}

func (c *memoryConn) Read(p []byte) (int, error)  { return c.request.Read(p) }
func (c *memoryConn) Write(p []byte) (int, error) { return len(p), nil }
func (c *memoryConn) Close() error                { return nil }

// AddDate adds the current time to a response without Date, as RFC 9110 section 6.6.1 demands. It reads the header
// again, because fasthttp ignores a Date that is set in any other way.
func AddDate(h *fasthttp.ResponseHeader, now time.Time) {
	var old fasthttp.ResponseHeader
	h.CopyTo(&old)
	text := bytes.TrimSuffix(bytes.Clone(old.Header()), []byte("\r\n"))
	text = append(fasthttp.AppendHTTPDate(append(text, "Date: "...), now), "\r\n\r\n"...)
	if err := h.Read(bufio.NewReaderSize(bytes.NewReader(text), len(text))); err != nil {
		old.CopyTo(h)
		return
	}
	header.CopyTrailers(&old, h)
}
