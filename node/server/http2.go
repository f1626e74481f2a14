package server

import (
	"bytes"
	"errors"
	"io"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

// http2Start is enough of the preface to tell HTTP/2 from a method of HTTP/1.1.
const http2Start = "PRI"

// readStart finds out whether a new connection speaks HTTP/2. If so, it returns io.EOF, and Close hands the connection
// over. b contains the first n bytes; up to three are read.
func (c *Conn) readStart(b []byte, n int) (int, error) {
	for n < min(len(http2Start), len(b)) && string(b[:n]) == http2Start[:n] {
		more, err := c.Conn.Read(b[n:])
		n += more
		if err != nil {
			return n, err
		}
	}
	if !bytes.HasPrefix(b[:n], []byte(http2Start)) {
		return n, nil
	}
	c.peeked = bytes.Clone(b[:n])
	c.next.Store(serveHTTP2)
	c.DelayShutdown()
	return 0, io.EOF
}

// serveHTTP2 serves a connection that readStart has taken from fasthttp.
func (s *Server) serveHTTP2(c *Conn) {
	c.bodyUnread.Store(true) // Close must wait until the client has read the last frame
	if err := s.http2.ServeConn(http2Conn{c}, s.listener.limits.addr(c.ip)); err != nil {
		s.log.Debug().Err(err).Str("client_ip", c.ip.String()).Msg("http/2 connection ended with an error")
	}
}

// http2Conn is a connection that speaks HTTP/2. Unlike Conn, it is never parked.
type http2Conn struct{ *Conn }

// Read implements [net.Conn].
func (c http2Conn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		return c.readPeeked(b), nil
	}
	return c.Conn.Conn.Read(b)
}

// SetReadDeadline implements [net.Conn].
func (c http2Conn) SetReadDeadline(t time.Time) error { return c.Conn.Conn.SetReadDeadline(t) }

// serveStream responds to a request of an HTTP/2 connection. It counts as a connection of its client until the response
// was sent, because a client that does not read keeps the response in memory.
func (s *Server) serveStream(stream *h2.Stream, ctx *fasthttp.RequestCtx) {
	conn := &Conn{Conn: stream, listener: s.listener, stream: stream, ip: stream.Conn().(http2Conn).ip}
	stream.OnAbort(conn.disconnect.abort)
	if conn.carrier().records != nil {
		ctx.Init2(tlsConn{conn}, nil, false)
	} else {
		ctx.Init2(conn, nil, false)
	}
	if !s.listener.count(conn) {
		select {
		case s.listener.rejects.sem <- struct{}{}:
			stream.AfterResponse(func() { <-s.listener.rejects.sem })
			s.respondInvalid(ctx, problem.TooManyConnections)
		default: // a client can leave the 429 unread too, so streams beyond maxRejecting are reset
			stream.Refuse()
		}
		return
	}
	stream.AfterResponse(func() { s.listener.uncount(conn) })
	if stream.IsTooLarge() {
		s.respondInvalid(ctx, problem.HeadersTooLarge)
		return
	}
	s.http.Handler(ctx)
}

// IsResponseIncomplete reports whether a streamed response over HTTP/2 has ended early. It is normal that a client ends
// a body of unknown length after its first byte, and an event stream at any time.
func (c *Conn) IsResponseIncomplete(h *fasthttp.ResponseHeader) bool {
	if c.stream == nil {
		return false
	}
	switch sent, err := c.stream.Sent(); {
	case err == nil:
		return false
	case isTimeout(err), errors.Is(err, h2.ErrWindowInUse):
		return true
	case h.ContentLength() >= 0:
		return sent < int64(h.ContentLength()) // a client that has all bytes need not wait for the end of the stream
	default:
		return sent == 0 && !bytes.HasPrefix(h.ContentType(), []byte("text/event-stream"))
	}
}
