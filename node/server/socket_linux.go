package server

import (
	"errors"
	"math"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// maxUnsent is how much of a response the kernel stores for a client that does not read. The default is up to 4 MB for
// each connection. One client with many connections could then use up the memory that the kernel has for all of them.
const maxUnsent = 256 << 10

// limitSendBuffers applies maxUnsent to all connections of the port.
func limitSendBuffers(port *net.TCPListener) {
	control(port, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
}

// setAckTimeout makes the kernel drop the connection if the client receives nothing for this time. Without it, the
// kernel stores the end of a response for minutes after the connection was closed.
func setAckTimeout(conn *net.TCPConn, timeout time.Duration) {
	control(conn, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(min(timeout.Milliseconds(), math.MaxInt32)))
	})
}

// receivedBytes returns how many bytes the client has received in all.
func receivedBytes(conn *net.TCPConn) (received uint64) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			received = progressOf(info)
		}
	})
	return received
}

// progressOf also counts the packets behind a lost one (SACK). On a slow link with a long queue, the retransmission
// needs seconds, and Bytes_acked does not advance meanwhile. See TestProgressOnLinkWithLongQueue.
func progressOf(info *unix.TCPInfo) uint64 {
	behindLoss := uint64(info.Sacked) * uint64(info.Snd_mss)
	// Tiny packets must not count as full ones.
	unacked := max(info.Bytes_sent-info.Bytes_retrans, info.Bytes_acked) - info.Bytes_acked
	return info.Bytes_acked + min(behindLoss, unacked)
}

// hasUnsent reports whether the kernel stores bytes that it has not sent yet.
func hasUnsent(conn *net.TCPConn) (has bool) {
	control(conn, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		// After a reset, the number stays.
		has = err == nil && info.Notsent_bytes > 0 && info.State != unix.BPF_TCP_CLOSE
	})
	return has
}

// peerClosed reports whether the client, or this side, has closed the connection. Unlike a read, it also works while
// received bytes are waiting.
func peerClosed(conn *net.TCPConn) bool {
	isClosed := true // control does not call the function for a closed socket
	control(conn, func(fd int) {
		// The first of the four bytes is tcpi_state.
		info, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		isClosed = err == nil && info&0xff != unix.BPF_TCP_ESTABLISHED
	})
	return isClosed
}

// ignoreNewClients makes the kernel ignore clients that connect from now on. They try again after a second and then
// find the port closed. Connections that the kernel has already accepted can still be taken, so that closing the port
// resets none of them.
func ignoreNewClients(port *net.TCPListener) {
	const tcpFlags, flagSYN = 13, 2 // position in the TCP header, and the flag of packets that open a connection
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: tcpFlags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: flagSYN, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},          // SYN: drop
		{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)}, // others: keep
	}
	control(port, func(fd int) {
		_ = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	})
}

// hasPendingConn reports whether the kernel has accepted a connection that Accept has not returned yet.
func hasPendingConn(port *net.TCPListener) bool {
	pending := 0
	control(port, func(fd int) {
		err := error(unix.EINTR)
		for errors.Is(err, unix.EINTR) {
			pending, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		}
	})
	return pending > 0
}

func control(socket syscall.Conn, use func(fd int)) {
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
