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
	request *fasthttp.Request // nil: it was handled
	err     error
	write   func(fd uintptr) bool
}

// writeAndWait checks that the connection is idle, writes a request without a body stream, and waits for the response. Without the wait, the
// first read would come too early and be a wasted system call. This saves 5 % of the CPU time of a request. And the wait needs no buffer.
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
	if r.request != nil {
		r.request = nil
		return err
	}
	return r.err // an error while waiting, such as a timeout, is also that of the next read
}

// writeOnce is called at once, and again when something has arrived. It returns false to wait for that. The write belongs between
// the check and the wait: then the response cannot arrive unnoticed.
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
