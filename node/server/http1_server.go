package server

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// HTTP1Options configure an [HTTP1Server].
type HTTP1Options struct {
	// Timeouts.Write covers a whole response, however fast the client reads. A handler whose response takes longer
	// must move the write deadline of its connection.
	Timeouts Timeouts

	MaxHeaderBytes int
	MaxBodyBytes   int

	Log zerolog.Logger
}

// HTTP1Server is the HTTP/1.1 loop of [Server] alone, for the admin port. Its caller accepts, limits and closes the
// connections. It rejects the same ambiguous requests, but it changes no header, answers no probe, and has no metrics.
type HTTP1Server struct{ server *Server }

// HTTP1Handler responds to a request whose whole body has been read, as [Options.Handler] does. If err is not nil, it
// is or wraps a [problem.Problem], and never quotes the request. The connection is closed after that response.
type HTTP1Handler func(ctx *fasthttp.RequestCtx, err error)

// adoptedConn is a connection that the caller of [HTTP1Server.ServeConn] owns.
type adoptedConn struct {
	net.Conn

	handler HTTP1Handler
}

// NewHTTP1Server returns a server without connections.
func NewHTTP1Server(opts HTTP1Options) *HTTP1Server {
	s := &Server{
		listener: &listener{
			timeouts: func() Timeouts { return opts.Timeouts },
			open:     map[*Conn]struct{}{},
		},
		handler:        handleAdopted,
		maxBodyBytes:   func() int { return opts.MaxBodyBytes },
		maxHeaderBytes: opts.MaxHeaderBytes,
		log:            opts.Log,
	}
	s.writers.New = func() any { return bufio.NewWriterSize(nil, writeBufferSize) }

	fasthttp.SetBodySizePoolLimit(maxPooledBody, maxPooledBody)
	return &HTTP1Server{server: s}
}

// ServeConn passes the requests on conn to handler. It returns when the caller should close conn.
func (s *HTTP1Server) ServeConn(conn net.Conn, handler HTTP1Handler) {
	l := s.server.listener
	c := &Conn{Conn: &adoptedConn{Conn: conn, handler: handler}, listener: l}

	l.mu.Lock()
	l.open[c] = struct{}{}
	l.mu.Unlock()
	defer l.untrack(c)

	for s.server.runSession(c) == parkConn {
		// Wait for the next request without the buffers of a session.
		_ = c.SetReadDeadline(c.idleDeadline) // if the connection is closed, the read fails too
		c.phase.Store(idle)
		err := c.peekByte()

		if !c.phase.CompareAndSwap(idle, busy) || err != nil {
			return
		}
	}
}

// CloseIdle makes ServeConn return for the connections without a request, and for the others after their response.
// Unlike [Server.Shutdown], it does not wait for the first request of a new connection.
func (s *HTTP1Server) CloseIdle() { s.server.listener.closeIdle() }

// isAdopted reports whether the connection is served by an [HTTP1Server].
func (c *Conn) isAdopted() bool {
	_, ok := c.Conn.(*adoptedConn)
	return ok
}

// handleAdopted completes a request, and passes it to the handler of its connection.
func handleAdopted(ctx *fasthttp.RequestCtx, _ Request, err error) {
	c := ConnOf(ctx)
	x := c.session
	if err == nil {
		err = x.bufferBody()
	}
	if err != nil {
		x.mustClose = true
	}

	c.startWriteTimeout()
	c.Conn.(*adoptedConn).handler(ctx, err)

	// CloseIdle is only called once, and that may have been after the header of a long response was sent.
	if c.listener.closingIdle.Load() {
		x.mustClose = true
	}
}

// bufferBody replaces a streamed request body with its bytes.
func (x *session) bufferBody() error {
	req := &x.ctx.Request
	if !req.IsBodyStream() {
		return nil
	}

	limit := x.server.maxBodyBytes()
	if req.Header.ContentLength() > limit {
		return problem.BodyTooLarge
	}

	body, err := io.ReadAll(io.LimitReader(&x.body, int64(limit)+1))
	if err != nil {
		return classifyReadError(err)
	}
	if len(body) > limit {
		return problem.BodyTooLarge
	}

	req.SetBodyRaw(body)
	req.Header.SetContentLength(len(body))
	return nil
}

// startWriteTimeout sets the write deadline of an adopted connection, which has no [timedSocket] that would do it.
func (c *Conn) startWriteTimeout() {
	if c.isAdopted() {
		_ = c.SetWriteDeadline(time.Now().Add(c.listener.timeouts().Write)) // if it is closed, Write fails too
	}
}

// WatchDisconnect calls cancel as soon as the client disconnects. To notice that, it reads in the background, as
// net/http does, until the next request begins. Only an [HTTP1Handler] may use it, and must call stop before it
// returns.
func (c *Conn) WatchDisconnect(cancel func()) (stop func()) {
	_ = c.SetReadDeadline(time.Time{}) // if the connection is closed, the read fails too

	var reading sync.WaitGroup
	reading.Go(func() {
		if err := c.peekByte(); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			cancel()
		}
	})

	return func() {
		interruptRead(c)
		reading.Wait()
	}
}

// peekByte waits until the client has sent a byte, and leaves it for the next Read.
func (c *Conn) peekByte() error {
	if len(c.peeked) > 0 {
		return nil
	}

	n, err := io.ReadFull(c.Conn, c.firstByte[:])
	c.peeked = c.firstByte[:n]
	return err
}
