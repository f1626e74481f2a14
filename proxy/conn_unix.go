//go:build unix

package proxy

import (
	"syscall"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// isIdle reports whether the connection is open and has no unread input. It neither blocks nor
// consumes data.
func (c *conn) isIdle() bool {
	if c.raw == nil {
		return true
	}
	if c.peek == nil {
		c.peek = func(fd uintptr) bool {
			c.wasIdle = hasNoInput(fd)
			return true
		}
	}
	c.wasIdle = false
	return c.raw.Read(c.peek) == nil && c.wasIdle
}

func hasNoInput(fd uintptr) bool {
	var b [1]byte
	_, err := rawsock.Peek(fd, b[:])
	return isNotReady(err)
}

// isNotReady reports whether a system call has done nothing, and can be repeated.
func isNotReady(err error) bool {
	return err == syscall.EAGAIN || err == syscall.EINTR //nolint:errorlint // not wrapped
}

// requestWrite is the state of writeAndWait.
type requestWrite struct {
	request *fasthttp.Request // nil once writeOnce has run
	err     error
	write   func(fd uintptr) bool
}

// writeAndWait checks that the connection is idle, writes a request, and waits until the response begins to arrive. The request must not have
// a body stream. With TLS, it only writes.
//
// An ordinary read right after the write would find nothing. Avoiding that system call saves 5 % of the CPU time of a request.
// The request also needs no read buffer while it waits.
func (c *conn) writeAndWait(request *fasthttp.Request) error {
	if c.isTLS || c.raw == nil {
		return c.writeRequest(request)
	}
	r := &c.request
	if r.write == nil {
		r.write = c.writeOnce
	}
	r.request = request
	err := c.raw.Read(r.write)
	if r.request != nil { // writeOnce has not run: the connection is closed, or the deadline has passed
		r.request = nil
		return err
	}
	return r.err // if the wait has failed, for example with a timeout, the caller's read fails in the same way
}

// writeOnce is the callback for [syscall.RawConn.Read]. The first call writes the request, and returns false to wait for input. The second
// call ends the wait.
//
// The write must be inside the callback. RawConn.Read forgets earlier input when it starts, so it would miss a fast response and time out.
func (c *conn) writeOnce(fd uintptr) bool {
	r := &c.request
	request := r.request
	if request == nil {
		return true
	}
	r.request = nil
	isIdle := hasNoInput(fd)
	if !isIdle && c.usedBefore {
		r.err = errNotIdle
		return true
	}
	r.err = c.writeRequest(request)
	return !isIdle || r.err != nil
}
