package server

import (
	"bufio"
	"fmt"
	"net"
	"time"

	"github.com/valyala/fasthttp"
)

// writeBufferSize is large enough to send a response with a body of 16 KiB in one system call. Two calls would need
// 13 % more CPU.
const writeBufferSize = 20 << 10

// Send sends the response to the current request, and closes its body stream. It blocks as long as the client keeps
// reading. Only the handler may call it, and a second call does nothing.
//
// Over HTTP/1.1, up to 20 KiB at the end of the response stay in a buffer until the handler returns.
func (c *Conn) Send() {
	switch {
	case c.stream != nil:
		c.stream.Respond()
	case c.session != nil: // a [Simulated] request has no client
		c.session.send()
	}
}

// SendInterim sends a 1xx response. It must be called before [Conn.Send], and not for HTTP/1.0 clients.
func (c *Conn) SendInterim(h *fasthttp.ResponseHeader) {
	if c.stream != nil {
		c.stream.SendInterim(h)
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

// Upgrade is like [Conn.Send] for a 101 over HTTP/1.1, and returns the connection for the new protocol. The server
// closes it when the handler returns. ok is false if the client has disconnected, or the connection must be closed.
func (c *Conn) Upgrade() (client net.Conn, ok bool) {
	x := c.session
	x.send()
	ok = x.flush() && !x.mustClose && !x.body.isUnread.Load()

	x.mustClose = true
	if !ok {
		return nil, false
	}

	// A WebSocket can stay open for days, and has buffers of its own.
	x.unreadBuffer()
	x.reader = nil
	x.body.reader = nil

	_ = c.SetDeadline(time.Time{}) // if the connection is closed, Read fails too
	return c, true
}

// send writes the response unless that has been done. Its end stays in x.writer until flush is called.
func (x *session) send() {
	if x.isSent {
		return
	}
	x.isSent = true

	resp := &x.ctx.Response
	defer resp.CloseBodyStream() //nolint:errcheck // the client sees an incomplete body

	if x.isHead {
		resp.SkipBody = true
	}

	// HTTP/1.0 has no chunked encoding, so only the end of the connection can mark the end of such a body.
	isUntilClose := !x.isHTTP11 && resp.IsBodyStream() && resp.Header.ContentLength() < 0
	if !x.isHTTP11 {
		resp.Header.Del(fasthttp.HeaderTransferEncoding) // a response to HEAD has it too (RFC 9112 section 6.1)
		deleteTrailers(&resp.Header)
	}

	x.mustClose = isUntilClose || !x.canKeepAlive()
	if x.mustClose {
		resp.SetConnectionClose()
	} else if !x.isHTTP11 {
		resp.Header.Set(fasthttp.HeaderConnection, "keep-alive")
	}

	x.isBroken = true // stays if a middleware's body stream panics
	if isUntilClose {
		x.isBroken = x.sendUntilClose() != nil
		return
	}

	x.writer = x.server.writers.Get().(*bufio.Writer)
	x.writer.Reset(x.conn)
	x.isBroken = resp.Write(x.writer) != nil
}

// canKeepAlive reports whether the connection can serve another request after the response that is about to be sent.
func (x *session) canKeepAlive() bool {
	resp := &x.ctx.Response
	if x.mustClose || resp.ConnectionClose() || x.server.listener.closingIdle.Load() {
		return false
	}
	if !x.body.isUnread.Load() {
		return true
	}

	// The rest of the body must be skipped. After a response that takes long, that may turn out to be impossible, when
	// it is too late to say so. A load balancer would then lose the next request that it sends on the connection.
	isLong := resp.IsBodyStream() || len(resp.Body()) > MaxBufferedBody
	return !isLong && x.body.canSkip()
}

// flush sends the end of the response, and reports whether the response is complete.
func (x *session) flush() bool {
	if x.writer != nil {
		x.isBroken = x.isBroken || x.writer.Flush() != nil

		x.writer.Reset(nil)
		x.server.writers.Put(x.writer)
		x.writer = nil
	}
	return !x.isBroken
}

// sendUntilClose sends a response whose body ends with the connection. If that fails, or if a shutdown closes the
// connection first, the client gets a TCP reset. After an ordinary close, the truncated body would look complete.
func (x *session) sendUntilClose() error {
	c := x.conn
	resp := &x.ctx.Response
	resp.Header.SetContentLength(untilClose)

	// With SO_LINGER 0, closing the socket sends a reset. If the socket is already closed, writing fails too.
	socket := c.rawConn()
	setLinger(socket, 0)

	_, err := resp.Header.WriteTo(c)
	if err == nil && !resp.SkipBody {
		err = resp.BodyWriteTo(c) // without a buffer, which would delay events
	}
	if err != nil {
		_ = socket.Close() // below TLS, whose close_notify would say that the body is complete
		return err
	}

	setLinger(socket, -1) // back to an ordinary close
	return nil
}

// rawConn returns the connection below all layers of this package.
func (c *Conn) rawConn() net.Conn {
	if adopted, ok := c.Conn.(*adoptedConn); ok {
		return adopted.Conn
	}
	return c.socket
}

// setLinger sets SO_LINGER if conn is a TCP socket.
func setLinger(conn net.Conn, seconds int) {
	if socket, ok := conn.(*net.TCPConn); ok {
		_ = socket.SetLinger(seconds)
	}
}

// deleteTrailers removes the trailers of a response, which fasthttp would send in chunked encoding.
func deleteTrailers(h *fasthttp.ResponseHeader) {
	for _, name := range h.PeekTrailerKeys() {
		h.DelBytes(name)
	}
	h.Del(fasthttp.HeaderTrailer)
}
