package transport

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// setAckTimeout makes the kernel close the connection if the other side does not acknowledge data within timeout. After
// a network failure, the kernel would otherwise keep retransmitting with exponential backoff.
func setAckTimeout(conn *net.TCPConn, timeout time.Duration) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return // the connection is already closed
	}

	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
	})
}
