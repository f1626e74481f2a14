package proxy

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/valyala/fasthttp"
)

// errNotIdle means that the upstream has closed the connection, or sent something, since the last response.
var errNotIdle = errors.New("the connection was not idle")

// errEarlyResponse stops an upload because the response arrived before its end.
var errEarlyResponse = errors.New("response received before the request was complete")

// conn is a pooled upstream connection. It is used by one goroutine at a time.
type conn struct {
	net.Conn
	socket     net.Conn        // the TCP connection below Conn
	raw        syscall.RawConn // nil if the socket does not support it
	peek       func(fd uintptr) bool
	wasIdle    bool // result of peek
	isTLS      bool
	usedBefore bool
	wrote      bool
	request    requestWrite
	// readTimeout and writeTimeout limit every single read or write. They replace the request deadline
	// while a body is streamed, because streams may take any time. 0 disables them.
	readTimeout, writeTimeout time.Duration
	responded                 atomic.Bool // the upstream has responded before the end of the upload
	// notReusable is set if unread input or an incomplete request remains. Another request on this
	// connection could then receive a wrong response.
	notReusable bool
}

func newConn(c, socket net.Conn) *conn {
	_, isTLS := c.(*tls.Conn)
	out := &conn{Conn: c, socket: socket, isTLS: isTLS}
	if s, ok := socket.(syscall.Conn); ok {
		// Without raw access, isIdle always returns true.
		out.raw, _ = s.SyscallConn()
	}
	return out
}

// resetOnClose makes Close send a reset. After a normal close, the local port stays in use for a minute. So a
// client that often disconnects early could use up all ports for an upstream.
func (c *conn) resetOnClose() {
	if tcp, ok := c.socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
}

// abort closes the connection. Any goroutine can call it.
func (c *conn) abort() {
	c.resetOnClose()
	_ = c.socket.Close() // closing the TLS connection could block on its close_notify alert
}

// Read applies readTimeout.
func (c *conn) Read(b []byte) (int, error) {
	if err := c.renewReadDeadline(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

func (c *conn) renewReadDeadline() error {
	if c.readTimeout <= 0 {
		return nil
	}
	return c.SetReadDeadline(time.Now().Add(c.readTimeout))
}

// hasBufferedTLSData reports whether the TLS layer holds unread data, which is not visible on the
// socket. It reads with an expired deadline and then restores the deadline.
func (c *conn) hasBufferedTLSData(deadline time.Time) bool {
	if !c.isTLS {
		return false
	}
	var b [1]byte
	_ = c.SetReadDeadline(time.Unix(1, 0))
	n, err := c.Conn.Read(b[:])
	return n > 0 || !isTimeout(err) || c.SetReadDeadline(deadline) != nil
}

// writeRequest writes a request with its body.
func (c *conn) writeRequest(request *fasthttp.Request) error {
	w := acquireWriter(c)
	defer releaseWriter(w)
	if err := request.Write(w); err != nil {
		return err
	}
	return w.Flush()
}

// Write records whether any bytes were sent. A partial TLS record does not count, because the
// upstream cannot decrypt it.
func (c *conn) Write(b []byte) (int, error) {
	if c.writeTimeout > 0 {
		if err := c.SetWriteDeadline(time.Now().Add(c.writeTimeout)); err != nil {
			return 0, err
		}
		if c.responded.Load() { // checked after the deadline was set, see endUpload
			return 0, errEarlyResponse
		}
	}
	n, err := c.Conn.Write(b)
	if n > 0 {
		c.wrote = true
	}
	return n, err
}

// endUpload interrupts the upload because the upstream has responded. Any goroutine can call it.
func (c *conn) endUpload() {
	c.responded.Store(true)
	_ = c.SetWriteDeadline(time.Unix(1, 0))
}
