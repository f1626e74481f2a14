package server

import (
	"errors"
	"math"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

// maxUnsent limits the unsent bytes that the kernel buffers for one connection (TCP_NOTSENT_LOWAT). The default is up
// to 4 MB, so one client with many connections that it does not read could use up the kernel's TCP memory.
const maxUnsent = 256 << 10

// limitSendBuffers applies maxUnsent to all connections of the port.
func limitSendBuffers(port *net.TCPListener) {
	control(port, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
}

// inheritsKeepAlive means that a connection gets the TCP keep-alive settings of its port.
const inheritsKeepAlive = true

// setKeepAlive gives all connections of the port the TCP keep-alive that is the default of package net. That package
// would make four system calls for each connection.
func setKeepAlive(port *net.TCPListener) {
	const (
		intervalSeconds = 15
		probes          = 9
	)

	control(port, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, intervalSeconds)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, intervalSeconds)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, probes)
	})
}

// setAckTimeout sets TCP_USER_TIMEOUT, so that the kernel drops the connection if the client acknowledges nothing for
// this long. Without it, the kernel keeps the unsent rest of a response for minutes after the connection is closed.
func setAckTimeout(conn *net.TCPConn, timeout time.Duration) {
	milliseconds := int(min(timeout.Milliseconds(), math.MaxInt32))
	control(conn, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, milliseconds)
	})
}

// receivedBytes estimates how many bytes the client has received on this connection, from the kernel's TCP_INFO.
func receivedBytes(conn *net.TCPConn) (received uint64) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			received = progressOf(info)
		}
	})
	return received
}

// progressOf estimates how many bytes the client has received.
//
// It also counts packets that arrived after a lost one, and were selectively acknowledged (SACK). On a slow link with a
// long queue, the retransmission takes seconds, and Bytes_acked does not advance meanwhile. See
// TestProgressOnLinkWithLongQueue.
func progressOf(info *unix.TCPInfo) uint64 {
	behindLoss := uint64(info.Sacked) * uint64(info.Snd_mss)

	// behindLoss assumes full-sized packets, so it is too high if they were small. Cap it at the bytes that were sent
	// but not yet acknowledged.
	unacked := max(info.Bytes_sent-info.Bytes_retrans, info.Bytes_acked) - info.Bytes_acked
	return info.Bytes_acked + min(behindLoss, unacked)
}

// hasUnsent reports whether the kernel stores bytes that it has not sent yet.
func hasUnsent(conn *net.TCPConn) (has bool) {
	control(conn, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		// Notsent_bytes keeps its value after a reset, so check the state too.
		has = err == nil && info.Notsent_bytes > 0 && info.State != unix.BPF_TCP_CLOSE
	})
	return has
}

// peerClosed reports whether the client, or this side, has closed the connection. It asks for the TCP state, because a
// read would only report the close after all received data had been consumed.
func peerClosed(conn *net.TCPConn) bool {
	isClosed := true // control does not call the function for a closed socket
	control(conn, func(fd int) {
		// This reads only the first four bytes of struct tcp_info. The first byte is tcpi_state.
		info, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		state := info & 0xff
		isClosed = err == nil && state != unix.BPF_TCP_ESTABLISHED
	})
	return isClosed
}

// ignoreNewClients attaches a socket filter that drops SYN packets, so that no new connection enters the port's
// backlog. Accept can then empty the backlog, and closing the port resets no established connection. A client whose SYN
// was dropped retransmits it after a second, and finds the port closed.
func ignoreNewClients(port *net.TCPListener) {
	const (
		tcpFlags = 13 // offset of the flags in the TCP header
		flagSYN  = 2  // marks packets that open a connection
	)
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: tcpFlags},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: flagSYN, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},          // drop a SYN
		{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)}, // keep other packets
	}

	control(port, func(fd int) {
		filter := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
		_ = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter)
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

// timeInBacklog returns how long a connection that was just accepted has waited since its client last sent data, or
// else since it was established.
func timeInBacklog(conn *net.TCPConn) (waited time.Duration) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			waited = time.Duration(info.Last_data_recv) * time.Millisecond
		}
	})
	return waited
}

// readAvailable reads what has arrived, without waiting. isSilent means that the connection is open, and that nothing
// has arrived. If it is broken, the next read fails too.
func readAvailable(conn *net.TCPConn, b []byte) (n int, isSilent bool) {
	control(conn, func(fd int) {
		var err error
		n, err = rawsock.Read(uintptr(fd), b)
		isSilent = errors.Is(err, syscall.EAGAIN)
	})
	return n, isSilent
}

// peekAvailable is like readAvailable, but leaves the data for the next read.
func peekAvailable(conn *net.TCPConn, b []byte) (n int) {
	control(conn, func(fd int) { n, _ = rawsock.Peek(uintptr(fd), b) })
	return n
}

// setBacklog changes how many connections the kernel accepts ahead of the port. It keeps those that it has, and drops
// SYN packets while there are too many.
func setBacklog(port *net.TCPListener, length int) {
	control(port, func(fd int) { _ = unix.Listen(fd, length) })
}

// trimBacklog closes the oldest connections in the backlog until keep are left, and returns how many it has closed.
// That takes two system calls for each, whereas [net.TCPListener.AcceptTCP] and Close take ten.
func trimBacklog(port *net.TCPListener, keep int) (closed int) {
	control(port, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		length := int(info.Unacked) // for a listening socket, this field has the length of the backlog
		for closed < length-keep {
			socket, _, err := unix.Accept4(fd, unix.SOCK_CLOEXEC)
			if err != nil {
				return
			}
			_ = unix.Close(socket)
			closed++
		}
	})
	return closed
}

// control calls use with the file descriptor of the socket. It does nothing if the socket is closed.
func control(socket syscall.Conn, use func(fd int)) {
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
