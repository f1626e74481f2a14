package redisclient

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// discardUnsentOnClose sets SO_LINGER to 0, so that Close resets a TCP connection and discards unsent data. go-redis
// closes a connection when a call times out. After an ordinary close, the kernel would keep retransmitting the call.
// Redis would then run it when a network partition heals, and take permits and tokens for requests that are long gone.
func discardUnsentOnClose(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection is already broken
	}
}

// socketConn implements [syscall.Conn] for a wrapped connection, even one with TLS. go-redis needs that for its health
// check: before it uses an idle connection, it peeks at the socket, and replaces the connection if Redis has closed it
// or has sent something.
type socketConn struct {
	*patientConn

	socket     syscall.Conn
	isTLS      bool
	hasWritten atomic.Bool // whether the connection has sent a command
	isRetired  func() bool // whether it is from an earlier generation, see [Client]
}

// Write implements [net.Conn].
func (c *socketConn) Write(b []byte) (int, error) {
	c.hasWritten.Store(true)
	return c.Conn.Write(b)
}

// SyscallConn implements [syscall.Conn].
func (c *socketConn) SyscallConn() (syscall.RawConn, error) {
	// go-redis has no call that empties its pool. But it replaces a connection that fails this check, before it has
	// sent anything, so no call fails.
	if c.isRetired() {
		return nil, net.ErrClosed
	}

	if c.isTLS && !c.hasWritten.Load() {
		// A TLS 1.3 server sends session tickets after the handshake. go-redis would see these unread bytes when it
		// peeks at an unused connection, and discard the connection as broken. So consume them with a short read. No
		// command was sent yet, so the read cannot swallow a reply. It skips patientConn, because it always times out.
		_ = c.SetReadDeadline(time.Now().Add(time.Millisecond))
		_, _ = c.Conn.Read(make([]byte, 1))

		// If a sentinel sends a ticket later, go-redis mistakes it for the start of a message. Without a deadline, it
		// would wait for that message forever.
		_ = c.SetReadDeadline(time.Now().Add(minDialTimeout))
	}

	return c.socket.SyscallConn()
}
