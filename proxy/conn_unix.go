//go:build unix

package proxy

import (
	"os"
	"syscall"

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

// requestWrite is the state of writeRequest.
type requestWrite struct {
	text  []byte
	sent  int
	done  bool
	err   error
	write func(fd uintptr) bool
}

// writeRequest checks that the connection is idle, writes a whole request and waits for the response. Without the wait, the first
// read would come too early and be a wasted system call. This saves 5 % of the CPU time of a request.
func (c *conn) writeRequest(b []byte) (int, error) {
	r := &c.request
	if r.write == nil {
		r.write = c.writeOnce
	}
	r.text, r.sent, r.done, r.err = b, 0, false, nil
	err := c.raw.Read(r.write) // an error while waiting, such as a timeout, is also that of the next read
	r.text, c.wrote = nil, r.sent > 0
	if r.err != nil || r.sent == len(b) {
		return r.sent, r.err
	}
	if !r.done {
		return 0, err
	}
	n, err := c.Conn.Write(b[r.sent:])
	c.wrote = c.wrote || n > 0
	return r.sent + n, err
}

// writeOnce is called at once, and again when something has arrived. It returns false to wait for that. The write belongs between
// the check and the wait: then the response cannot arrive unnoticed.
func (c *conn) writeOnce(fd uintptr) bool {
	r := &c.request
	if r.done {
		return true
	}
	r.done = true
	isIdle := hasNoInput(fd)
	if !isIdle && c.usedBefore {
		r.err = errNotIdle
		return true
	}
	n, err := rawsock.Write(fd, r.text)
	r.sent = n
	if err != nil && !isNotReady(err) {
		r.err = os.NewSyscallError("write", err)
	}
	return !isIdle || err != nil || r.sent < len(r.text)
}
