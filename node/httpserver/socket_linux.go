package httpserver

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// maxUnsent is how much of a response the kernel stores for a client that does not read. The default is up to 4 MB for each
// connection. One client with many connections could then use up the memory that the kernel has for all of them.
const maxUnsent = 256 << 10

// limitSendBuffers applies maxUnsent to all connections of the port.
func limitSendBuffers(port *net.TCPListener) {
	control(port, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
}

// setAckTimeout makes the kernel drop the connection if the client receives nothing for this time. Without it, the kernel
// stores the end of a response for minutes after the connection was closed.
func setAckTimeout(conn *net.TCPConn, timeout time.Duration) {
	control(conn, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
	})
}

// sendProgress returns how many bytes the client has acknowledged in all, and for how long the kernel could send nothing.
func sendProgress(conn *net.TCPConn) (received uint64, pause time.Duration) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			received, pause = info.Bytes_acked, time.Duration(info.Last_data_sent)*time.Millisecond
		}
	})
	return received, pause
}

// tcpEstablished is TCP_ESTABLISHED of the kernel. In any other state the other side has closed the connection.
const tcpEstablished = 1

// peerClosed reports whether the client has closed the connection. Unlike a read, it also works while received
// bytes are waiting.
func peerClosed(conn *net.TCPConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return true // closed by this side
	}
	state := tcpEstablished
	err = raw.Control(func(fd uintptr) {
		// The first of the four bytes is tcpi_state.
		info, err := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_INFO)
		if err == nil {
			state = info & 0xff
		}
	})
	return err != nil || state != tcpEstablished
}
