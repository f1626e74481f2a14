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

// sendProgress returns how many bytes the client has received in all, and for how long it has received nothing.
func sendProgress(conn *net.TCPConn) (received uint64, pause time.Duration) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			received, pause = progressOf(info)
		}
	})
	return received, pause
}

// progressOf also counts the packets behind a lost one (SACK). On a slow link with a long queue, that one needs seconds to arrive again, and
// Bytes_acked stands still for so long. See TestProgressOnLinkWithLongQueue.
func progressOf(info *unix.TCPInfo) (received uint64, pause time.Duration) {
	behindLoss := uint64(info.Sacked) * uint64(info.Snd_mss)
	unacked := max(info.Bytes_sent-info.Bytes_retrans, info.Bytes_acked) - info.Bytes_acked // tiny packets must not count as full ones
	pauseMS := info.Last_data_sent                                                          // a client that does not read still responds to probes
	if info.Unacked > 0 {
		pauseMS = info.Last_ack_recv // the queue still delivers what was sent seconds ago
	}
	return info.Bytes_acked + min(behindLoss, unacked), time.Duration(pauseMS) * time.Millisecond
}

// hasUnsent reports whether the kernel stores bytes that it has not sent yet.
func hasUnsent(conn *net.TCPConn) (has bool) {
	control(conn, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		has = err == nil && info.Notsent_bytes > 0 && info.State != unix.BPF_TCP_CLOSE // after a reset, the number stays
	})
	return has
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
