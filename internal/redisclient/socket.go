package redisclient

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// discardUnsentOnClose makes Close reset a TCP connection. go-redis closes a connection when a call times out. After an
// ordinary close, the kernel keeps retransmitting the call, so Redis would run it when a partition heals, and take
// permits and tokens for requests that are long gone.
func discardUnsentOnClose(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection is already broken
	}
}

// socketConn exposes the socket of a connection, also below TLS. Before go-redis uses an idle connection, it peeks at
// the socket, and replaces the connection if Redis has closed it or has sent something.
type socketConn struct {
	net.Conn

	socket     syscall.Conn
	isTLS      bool
	hasWritten atomic.Bool // whether the connection has sent a command
}

// Write implements [net.Conn].
func (c *socketConn) Write(b []byte) (int, error) {
	c.hasWritten.Store(true)
	return c.Conn.Write(b)
}

// SyscallConn implements [syscall.Conn].
func (c *socketConn) SyscallConn() (syscall.RawConn, error) {
	if c.isTLS && !c.hasWritten.Load() {
		// TLS 1.3 sends session tickets after the handshake. Unread, they would make each spare connection look broken.
		// No reply is due, so this read only processes the tickets. The peek then sees whether the socket is closed.
		_ = c.SetReadDeadline(time.Now().Add(time.Millisecond))
		_, _ = c.Read(make([]byte, 1))

		// If a sentinel sends a ticket later, go-redis mistakes it for the start of a message. Without a deadline, it
		// would wait for that message forever.
		_ = c.SetReadDeadline(time.Now().Add(minDialTimeout))
	}

	return c.socket.SyscallConn()
}
