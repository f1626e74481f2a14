//go:build unix

package transport

import (
	"syscall"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// poller holds the callbacks for [syscall.RawConn.Read], along with their arguments and results. They are created once
// per connection, so that calls allocate nothing.
type poller struct {
	raw syscall.RawConn // nil if the socket does not support it

	peek  func(fd uintptr) bool // the callback for isIdle
	write func(fd uintptr) bool // the callback for writeAndWait

	wasIdle bool              // the result of peek
	request *fasthttp.Request // the argument for write, which resets it to nil
	err     error             // the result of write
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

// plainSocket returns the socket if it carries HTTP without TLS, and otherwise nil.
func (c *conn) plainSocket() syscall.RawConn {
	if c.isTLS {
		return nil
	}
	return c.poll.raw
}

// isIdle reports whether the connection is open and has no unread input. It neither blocks nor consumes data.
func (c *conn) isIdle() bool {
	if c.poll.raw == nil {
		return true // there is no way to tell
	}

	err := c.poll.raw.Read(c.poll.peek)
	return err == nil && c.poll.wasIdle
}

// hasNoInput reports whether a read from the socket would have to wait.
func hasNoInput(fd uintptr) bool {
	var b [1]byte
	_, err := rawsock.Peek(fd, b[:])
	return err == syscall.EAGAIN || err == syscall.EINTR //nolint:errorlint // not wrapped
}

// writeAndWait checks that the connection is idle, writes a request, and waits until the response begins to arrive. The
// request must not have a body stream. With TLS, it only writes.
//
// An ordinary read right after the write would only return EAGAIN, because the response cannot have arrived yet.
// Waiting in the network poller first avoids that system call, which saves 5 % of the CPU time of a request. The
// request also needs no read buffer while it waits.
func (c *conn) writeAndWait(request *fasthttp.Request) error {
	p := &c.poll
	if c.isTLS || p.raw == nil {
		return c.writeRequest(request)
	}

	p.request = request
	err := p.raw.Read(p.write)
	if p.request != nil {
		// writeOnce has not run, because the connection is closed or the deadline has passed.
		p.request = nil
		return err
	}

	// Return only the result of the write. If the wait has failed, for example with a timeout, the caller's next read
	// fails in the same way.
	return p.err
}

// writeOnce is the callback for writeAndWait. RawConn.Read calls it once at the start, and again when input has
// arrived if it returned false. The first call writes the request, and the second call only returns true.
//
// The write must happen inside the callback, because RawConn.Read clears the socket's readiness when it starts. If the
// request were written before, a fast response could arrive before that, and Read would wait for it until the deadline.
func (c *conn) writeOnce(fd uintptr) bool {
	p := &c.poll
	request := p.request
	if request == nil {
		return true
	}
	p.request = nil

	// Input before the request means that the upstream has closed the connection or sent stray bytes. On a reused
	// connection, give up without writing. On a new one, write anyway, but do not wait for input that is already there.
	isIdle := hasNoInput(fd)
	if !isIdle && c.usedBefore {
		p.err = errNotIdle
		return true
	}

	p.err = c.writeRequest(request)
	mustWait := isIdle && p.err == nil
	return !mustWait
}
