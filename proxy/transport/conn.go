package transport

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/lazyctx"
)

var (
	// errNotIdle means that the upstream has closed the connection, or sent something, since the last response.
	errNotIdle = errors.New("the connection was not idle")
	// errEarlyResponse stops an upload because the response has arrived before the upload was complete.
	errEarlyResponse = errors.New("response received before the request was complete")
	// errFullDuplex means that an upload has stalled while the body of a 2xx response was waiting.
	errFullDuplex = errors.New("the upstream has begun its response and stopped reading the request; " +
		"sending both at the same time needs an HTTP/2 upstream")
)

// longAgo is a deadline that interrupts reads or writes in progress.
var longAgo = time.Unix(1, 0) //nolint:gochecknoglobals // a constant

// conn is an HTTP/1.1 connection. It is used by one round trip at a time.
type conn struct {
	net.Conn
	socket     net.Conn // the TCP connection below Conn
	lifetime   *lifetime
	poll       poller
	isTLS      bool
	usedBefore bool
	// isSingleUse means that the pool keeps no idle connections.
	isSingleUse bool
	// mayBeSending means that the last request was a successful upload. The upstream can respond before it has read the
	// body, and a reset would discard the rest.
	mayBeSending bool
	abort        func()           // closeEarly, bound once so that a round trip allocates nothing for it
	release      func(reuse bool) // returns the connection to its pool, or closes it
	mayKeepPort  func() bool      // calls [http1.reservePort] at most once

	// The bodies of the latest request and of the one before it, see [conn.distrusts].
	body, previousBody sentBody

	// The fields below belong to the current round trip.

	reader *bufio.Reader // nil while the connection is idle
	// onCancel calls abort when the round trip's context is done.
	onCancel lazyctx.Registration
	wrote    bool // a byte of the request was sent
	// readTimeout and writeTimeout limit each single read or write, unless they are 0. They replace the request's
	// deadline while a body is streamed, because a stream may last arbitrarily long as long as it makes progress.
	readTimeout, writeTimeout time.Duration
	writeTimeoutMu            sync.Mutex  // held to change or apply writeTimeout during an upload
	responded                 atomic.Bool // the upstream has responded before the upload was complete

	isUpgrade  bool // the request asks for a WebSocket, and is the connection's last
	isOrdinary bool // see [isOrdinary]
	staysOpen  bool // the upstream has got the whole request, and neither side has sent Connection: close
}

func newConn(nc, socket net.Conn, lifetime *lifetime) *conn {
	_, isTLS := nc.(*tls.Conn)
	c := &conn{Conn: nc, socket: socket, lifetime: lifetime, isTLS: isTLS}
	c.abort = c.closeEarly
	c.initPoller()
	return c
}

// prepare sets the deadline, and reports whether the connection is usable. A reused connection must still be open and
// have no unread input, because leftover bytes would be parsed as the next response.
//
// mayBlock says that the request has a streamed or large body. Other requests are sent by writeAndWait, which checks a
// connection without TLS itself. So prepare skips the check for them.
func (c *conn) prepare(deadline time.Time, mayBlock bool) bool {
	if err := c.SetDeadline(deadline); err != nil {
		return false
	}

	switch {
	case !c.usedBefore:
		return true
	case !c.isTLS:
		return !mayBlock || c.isIdle()
	case !c.isIdle():
		return false
	}

	// The socket has no input, but the TLS layer may have buffered some. A read with an expired deadline returns
	// buffered data if there is any, and otherwise times out without blocking.
	var b [1]byte
	_ = c.SetReadDeadline(longAgo)
	n, err := c.Conn.Read(b[:])
	if n != 0 || !isTimeout(err) {
		return false
	}
	return c.SetReadDeadline(deadline) == nil
}

// Read reads from the connection. If readTimeout is set, each call gets that much time.
func (c *conn) Read(b []byte) (int, error) {
	if err := c.renewReadDeadline(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

// renewReadDeadline applies readTimeout, if there is one.
func (c *conn) renewReadDeadline() error {
	if c.readTimeout == 0 {
		return nil
	}
	return c.SetReadDeadline(time.Now().Add(c.readTimeout))
}

// writeRequest writes a request with its body.
func (c *conn) writeRequest(request *fasthttp.Request) error {
	w := writers.Get().(*bufio.Writer)
	defer writers.Put(w)

	w.Reset(c)
	if err := request.Write(w); err != nil {
		return err
	}
	return w.Flush()
}

// writeUpload is like writeRequest. But the upstream gets each part of a stream with a length as it arrives, and
// without a second copy. fasthttp does that only for chunks.
func (c *conn) writeUpload(req *Request) error {
	if !req.IsBodyStream() || req.Header.ContentLength() == chunked {
		return c.writeRequest(req.Request)
	}

	// fasthttp needs a bufio.Writer. The smallest one buffers no header, and leaves the body to ReadFrom.
	w := bufio.NewWriterSize(unbuffered{c}, 1)
	if err := req.Write(w); err != nil {
		return err
	}
	return w.Flush()
}

// unbuffered writes the result of each read at once. It shares the bounded large buffers with downloads, so while many
// uploads stall, both take more system calls.
type unbuffered struct{ io.Writer }

func (u unbuffered) ReadFrom(r io.Reader) (int64, error) { return buffers.Copy(u.Writer, r) }

// Write writes to the connection. If writeTimeout is set, each call gets that much time. It records in c.wrote whether
// any bytes were sent. A partial TLS record does not count, because the upstream cannot decrypt it.
func (c *conn) Write(b []byte) (int, error) {
	if err := c.renewWriteDeadline(); err != nil {
		return 0, err
	}

	n, err := c.Conn.Write(b)
	c.wrote = c.wrote || n > 0
	return n, err
}

// renewWriteDeadline applies writeTimeout, if there is one.
func (c *conn) renewWriteDeadline() error {
	c.writeTimeoutMu.Lock()
	defer c.writeTimeoutMu.Unlock()

	if c.writeTimeout == 0 {
		return nil
	}
	if err := c.SetWriteDeadline(time.Now().Add(c.writeTimeout)); err != nil {
		return err
	}

	// If the upstream responds early, upload sets responded and then interrupts writes with an expired deadline. The
	// call above may have overwritten that deadline, so check the flag too.
	if c.responded.Load() {
		return errEarlyResponse
	}
	return nil
}

// shortenWriteTimeout lowers writeTimeout to a limit, also for a Write in progress.
func (c *conn) shortenWriteTimeout(limit time.Duration) {
	c.writeTimeoutMu.Lock()
	defer c.writeTimeoutMu.Unlock()

	if limit < c.writeTimeout {
		c.writeTimeout = limit
		_ = c.SetWriteDeadline(time.Now().Add(limit)) // if the connection is closed, Write fails too
	}
}
