package h2

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
)

// lingerTime is how long the rest of a body is ignored after the response. If the stream were reset at once, some clients would
// lose the response.
const lingerTime = 500 * time.Millisecond

// Stream is a request of a client, and the response to it. As a [net.Conn], it reads the body of the request.
type Stream struct {
	stream

	ctx        *fasthttp.RequestCtx
	isTooLarge bool // its header
	isBlocked  bool
	sendErr    error  // why the response has ended early
	afterSend  func() // nil: nothing is called

	// expectsContinue is true if the client waits for a response with status 100 before it sends the body.
	expectsContinue bool
}

// Conn returns the connection that [Server.ServeConn] was called with.
func (s *Stream) Conn() net.Conn { return s.conn.net }

// IsTooLarge reports whether the header of the request is larger than [Limits.MaxHeaderBytes]. A part of it is missing.
func (s *Stream) IsTooLarge() bool { return s.isTooLarge }

// IsBlocked reports whether the client behind a proxy has cancelled too many requests. The handler must reject this one. If the stream
// were reset instead, the proxy could try again, or take the gateway for broken.
func (s *Stream) IsBlocked() bool { return s.isBlocked }

// Sent returns how many bytes of the response body were sent, and the error if the response has ended early. It is for the Close methods
// of the request's user values, which run after the response.
func (s *Stream) Sent() (size int64, err error) { return s.sentSize, s.sendErr }

// OnAbort calls f when the client resets the stream or disconnects. It calls it at once if that has happened.
func (s *Stream) OnAbort(f func()) {
	s.conn.mu.Lock()
	s.onAbort = f
	hasEnded := s.err != nil
	s.conn.mu.Unlock()
	if hasEnded {
		f()
	}
}

// AfterResponse calls f when the response was sent, or has failed. That can be long after the handler has returned. Only the handler may call it.
func (s *Stream) AfterResponse(f func()) { s.afterSend = f }

// Refuse resets the stream, and tells the client that it can send the request again.
func (s *Stream) Refuse() { s.reset(refusedStream) }

// openStream prepares the handler for a request. startHandlers runs it.
func (c *conn) openStream(b *headerBlock) error {
	if b.endStream && c.fields.length > 0 {
		return streamError{b.stream, protocolError}
	}
	s := &Stream{
		stream: c.newStream(b.stream), ctx: b.ctx, isTooLarge: c.fields.isTooLarge(),
		expectsContinue: c.fields.expectsContinue,
	}
	s.length, s.remaining, s.bodyEnded = c.fields.length, c.fields.length, b.endStream
	s.sender = c.senderOf(&b.ctx.Request.Header)
	s.Client = s.sender.addr
	c.mu.Lock()
	defer c.mu.Unlock()
	s.isBlocked = s.sender.isBlocked()
	if c.ending || len(c.streams) >= maxStreams || s.isBlocked && c.proxied == nil {
		return streamError{b.stream, refusedStream}
	}
	s.sendWindow = c.initialWindow
	c.addStream(&s.stream)
	s.sender.running++
	c.unstarted = append(c.unstarted, s)
	return nil
}

// startHandlers is called when all frames that have arrived were read. So a small body is usually complete when the handler
// starts.
func (c *conn) startHandlers() {
	for i, s := range c.unstarted {
		c.server.handle(s)
		c.unstarted[i] = nil
	}
	c.unstarted = c.unstarted[:0]
}

//nolint:gochecknoglobals // a pool holds no state
var contextPool = sync.Pool{New: func() any { return new(fasthttp.RequestCtx) }}

// run runs the handler and sends the response.
func (s *Stream) run() {
	c, ctx := s.conn, s.ctx
	if !s.begin(&ctx.Request) {
		s.end()
		return
	}
	s.sendErr = panics.Catch(&c.server.Log, "", func() error {
		c.server.Handler(s, ctx)
		if ctx.Response.ConnectionClose() {
			c.announceEnd()
		}
		return s.respond(&ctx.Response, ctx.IsHead()) // reads the body, which can be a stream of a middleware
	})
	if s.sendErr == nil {
		s.linger()
	} else if errors.Is(s.sendErr, panics.ErrPanic) {
		s.reset(internalError)
	}
	if s.afterSend != nil {
		s.afterSend()
	}
	s.end()
	_ = panics.Catch(&c.server.Log, "", func() error {
		_ = ctx.Response.CloseBodyStream() // before the handler releases what belongs to the request
		ctx.ResetUserValues()
		ctx.Request.Reset()
		ctx.Response.Reset()
		contextPool.Put(ctx)
		return nil
	})
}

// begin adds the body to the request. If all of it is there, it is not a stream, so that the request can be sent again. begin
// returns false if the client has given up.
func (s *Stream) begin(req *fasthttp.Request) bool {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if !s.bodyEnded {
		req.SetBodyStream(requestBody{s}, int(s.length))
	} else if s.body.Len() > 0 {
		req.SetBody(s.body.Bytes())
		req.Header.SetContentLength(s.body.Len())
		s.body = bytes.Buffer{}
	}
	return s.err == nil
}

// requestBody has no Close method, with which fasthttp would reset the stream after it has read the body.
type requestBody struct{ io.Reader }

// Read reads the body of the request. If the client waits for it, Read asks for the body first.
func (s *Stream) Read(p []byte) (int, error) {
	if s.expectsContinue {
		s.expectsContinue = false
		s.conn.mu.Lock()
		if !s.bodyEnded {
			s.conn.appendBlock(s.id, s.conn.encodeContinue(), false)
			s.conn.flushSoon()
		}
		s.conn.mu.Unlock()
	}
	return s.stream.Read(p)
}

// respond sends the response.
func (s *Stream) respond(resp *fasthttp.Response, isHead bool) error {
	c, status := s.conn, resp.StatusCode()
	hasBody := !isHead && !resp.SkipBody && status != fasthttp.StatusNoContent && status != fasthttp.StatusNotModified
	if !resp.IsBodyStream() && (hasBody || isHead && len(resp.Body()) > 0) {
		resp.Header.SetContentLength(len(resp.Body()))
	}
	if status == fasthttp.StatusNotModified {
		resp.Header.Del(fasthttp.HeaderContentLength) // it is allowed, but Go's client then expects a body
	}
	isEmpty := !hasBody || !resp.IsBodyStream() && len(resp.Body()) == 0
	if err := s.lockForHeader(); err != nil {
		return err
	}
	c.appendBlock(s.id, c.encodeResponse(&resp.Header), isEmpty)
	if isEmpty {
		c.unlockAndFlush()
		return nil
	}
	if resp.IsBodyStream() {
		c.flushSoon() // the first part of the body may take long
		c.mu.Unlock()
		return s.sendStream(resp)
	}
	c.mu.Unlock()
	hasTrailers := len(resp.Header.PeekTrailerKeys()) > 0
	if err := s.send(resp.Body(), !hasTrailers, c.WriteTimeout); err != nil || !hasTrailers {
		return err
	}
	return s.sendTrailers(&resp.Header)
}

// sendStream sends a body while it is read.
func (s *Stream) sendStream(resp *fasthttp.Response) error {
	buffer := getReadBuffer(resp.Header.ContentLength())
	defer putReadBuffer(buffer)
	for {
		n, err := resp.BodyStream().Read(*buffer)
		if n > 0 {
			if err := s.send((*buffer)[:n], false, s.conn.WriteTimeout); err != nil {
				return err
			}
		}
		switch {
		case errors.Is(err, io.EOF):
			return s.sendTrailers(&resp.Header)
		case err != nil:
			code := internalError
			if errors.Is(err, resetError{cancelled}) || errors.Is(err, context.DeadlineExceeded) {
				code = cancelled // after its deadline, a gRPC client reports this as DEADLINE_EXCEEDED
			}
			s.reset(code)
			return err
		}
	}
}

// sendTrailers ends the response. What is encoded must be sent, because it changes the compression table of the connection. Otherwise, later
// responses get the fields of other ones, see TestResetBeforeTrailers.
func (s *Stream) sendTrailers(h *fasthttp.ResponseHeader) error {
	c := s.conn
	if len(h.PeekTrailerKeys()) == 0 {
		return s.send(nil, true, c.WriteTimeout)
	}
	if err := s.lockForHeader(); err != nil {
		return err
	}
	trailers := c.encodeTrailers(h)
	if len(trailers) == 0 {
		c.mu.Unlock()
		return s.send(nil, true, c.WriteTimeout)
	}
	c.appendBlock(s.id, trailers, true)
	c.unlockAndFlush()
	return nil
}

// linger waits for the end of a body that the handler has not read.
func (s *Stream) linger() {
	s.conn.mu.Lock()
	hasEnded := s.bodyEnded || s.expectsContinue // in the second case, the client has not begun
	s.conn.mu.Unlock()
	if hasEnded {
		return
	}
	_ = s.SetReadDeadline(time.Now().Add(lingerTime))
	_, _ = io.Copy(io.Discard, &s.stream)
}

// end removes the stream. The rest of the handler's work may take long, and must not keep others from using the connection.
func (s *Stream) end() {
	c := s.conn
	c.mu.Lock()
	s.sender.running--
	if c.streams[s.id] == &s.stream {
		delete(c.streams, s.id)
		if !s.bodyEnded {
			c.appendReset(s.id, noError)
		}
	}
	s.releaseWindow()
	isLast := len(c.streams) == 0
	c.flushSoon()
	c.mu.Unlock()
	if isLast {
		c.setFrameDeadline()
	}
}

// SetWriteDeadline does nothing: responses have the timeout of the server.
func (s *Stream) SetWriteDeadline(time.Time) error { return nil }

// SetDeadline implements [net.Conn].
func (s *Stream) SetDeadline(t time.Time) error { return s.SetReadDeadline(t) }

// Write is not supported: the response of the handler is sent.
func (s *Stream) Write([]byte) (int, error) { return 0, errors.ErrUnsupported }

// Close resets the stream.
func (s *Stream) Close() error {
	s.reset(cancelled)
	return nil
}

// LocalAddr returns that of the connection.
func (s *Stream) LocalAddr() net.Addr { return s.conn.net.LocalAddr() }

// RemoteAddr returns that of the connection.
func (s *Stream) RemoteAddr() net.Addr { return s.conn.net.RemoteAddr() }
