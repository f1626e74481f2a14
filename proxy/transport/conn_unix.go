//go:build unix

package transport

import (
	"syscall"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// poller has the callbacks for [syscall.RawConn.Read] with their arguments and results, so that calls allocate nothing.
type poller struct {
	raw         syscall.RawConn // nil if the socket does not support it
	peek, write func(fd uintptr) bool
	wasIdle     bool              // result of peek
	request     *fasthttp.Request // argument of write; nil once it has run
	err         error             // result of write
}

func (c *conn) initPoller() {
	if s, ok := c.socket.(syscall.Conn); ok {
		c.poll.raw, _ = s.SyscallConn()
	}
	c.poll.write = c.writeOnce
	c.poll.peek = func(fd uintptr) bool {
		c.poll.wasIdle = hasNoInput(fd)
		return true
	}
}

// isIdle reports whether the connection is open and has no unread input. It neither blocks nor consumes data.
func (c *conn) isIdle() bool {
	return c.poll.raw == nil || (c.poll.raw.Read(c.poll.peek) == nil && c.poll.wasIdle)
}

func hasNoInput(fd uintptr) bool {
	var b [1]byte
	_, err := rawsock.Peek(fd, b[:])
	return err == syscall.EAGAIN || err == syscall.EINTR //nolint:errorlint // not wrapped
}

// writeAndWait checks that the connection is idle, writes a request, and waits until the response begins to arrive. The
// request must not have a body stream. With TLS, it only writes.
//
// An ordinary read right after the write would find nothing. Avoiding that system call saves 5 % of the CPU time of a
// request. The request also needs no read buffer while it waits.
func (c *conn) writeAndWait(request *fasthttp.Request) error {
	p := &c.poll
	if c.isTLS || p.raw == nil {
		return c.writeRequest(request)
	}
	p.request = request
	err := p.raw.Read(p.write)
	if p.request != nil { // writeOnce has not run: the connection is closed, or the deadline has passed
		p.request = nil
		return err
	}
	return p.err // if the wait has failed, for example with a timeout, the caller's read fails in the same way
}

// writeOnce is the callback of writeAndWait. The first call writes the request, and returns false to wait for input.
// The second call ends the wait.
//
// The write must be inside the callback. RawConn.Read forgets earlier input when it starts, so it would miss a fast
// response and time out.
func (c *conn) writeOnce(fd uintptr) bool {
	p := &c.poll
	request := p.request
	if request == nil {
		return true
	}
	p.request = nil
	isIdle := hasNoInput(fd)
	if !isIdle && c.usedBefore {
		p.err = errNotIdle
		return true
	}
	p.err = c.writeRequest(request)
	return !isIdle || p.err != nil
}
