//go:build unix

package rawsock

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
)

// conn is a TCP connection. It has the same behavior and the same errors as [net.TCPConn].
type conn struct {
	*net.TCPConn

	raw         syscall.RawConn
	read, write operation
}

// operation holds the state of a Read or a Write in progress. It is stored in the connection and reused, so that reads
// and writes do not allocate.
type operation struct {
	mu     sync.Mutex
	try    func(fd uintptr) bool // returns false to wait until the socket is ready, and then be called again
	buffer []byte
	done   int   // bytes transferred so far
	err    error // from the system call
}

// Wrap returns a connection that uses raw calls. A connection that is not a [net.TCPConn] is returned as it is.
func Wrap(c net.Conn) net.Conn {
	socket, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return c
	}

	wrapped := &conn{TCPConn: socket, raw: raw}
	wrapped.read.try = wrapped.read.tryRead
	wrapped.write.try = wrapped.write.tryWrite
	return wrapped
}

// Read implements [net.Conn].
func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return c.TCPConn.Read(b)
	}

	n, err := c.read.run(c.raw.Read, b)
	switch {
	case err != nil:
		return 0, c.opError("read", err)
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

// Write implements [net.Conn].
func (c *conn) Write(b []byte) (int, error) {
	n, err := c.write.run(c.raw.Write, b)
	if err != nil {
		return n, c.opError("write", err)
	}
	return n, nil
}

// opError returns the error that package net would return.
func (c *conn) opError(op string, err error) error {
	// A timeout or a closed connection is reported by package net itself, while it waits for the socket.
	if netErr, ok := err.(*net.OpError); ok { //nolint:errorlint // comes directly from package net
		netErr.Op = op
		return netErr
	}

	return &net.OpError{
		Op:     op,
		Net:    "tcp",
		Source: c.LocalAddr(),
		Addr:   c.RemoteAddr(),
		Err:    os.NewSyscallError(op, err),
	}
}

// run reads into b or writes it, and returns the number of bytes. repeat is the Read or Write method of
// [syscall.RawConn], which calls o.try, and waits for the socket in between, until o.try returns true.
func (o *operation) run(repeat func(func(fd uintptr) bool) error, b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.buffer = b
	o.done = 0
	o.err = nil

	if err := repeat(o.try); err != nil {
		o.err = err
	}

	o.buffer = nil // an idle connection must not keep it in memory
	return o.done, o.err
}

// tryRead reads once. It returns false if there is nothing to read yet.
func (o *operation) tryRead(fd uintptr) bool {
	for {
		o.done, o.err = Read(fd, o.buffer)
		if o.err != syscall.EINTR { //nolint:errorlint // not wrapped
			return o.err != syscall.EAGAIN //nolint:errorlint // not wrapped
		}
	}
}

// tryWrite writes the rest of the buffer. It returns false if the socket is full.
func (o *operation) tryWrite(fd uintptr) bool {
	for o.done < len(o.buffer) {
		n, err := Write(fd, o.buffer[o.done:])
		switch {
		case err == nil:
			o.done += n
		case errors.Is(err, syscall.EINTR): // try again at once
		case errors.Is(err, syscall.EAGAIN):
			return false
		default:
			o.err = err
			return true
		}
	}
	return true
}
