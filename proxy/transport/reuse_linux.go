package transport

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxCloseMS is how long the kernel keeps the unsent data of a closed socket while its peer does not read. By default,
// that takes minutes, and no limit counts such sockets.
const maxCloseMS = 5000

// finishOnClose makes Close send the remaining data and a FIN, so that the peer reads a normal end. Unless keepsPort is
// set, the local port is free as soon as the peer has acknowledged that, and the peer's later writes fail (TCP_LINGER2
// in tcp(7)). Errors only mean that the socket is closed already.
func finishOnClose(socket net.Conn, keepsPort bool) {
	tcp, ok := socket.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, maxCloseMS)
		if !keepsPort {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_LINGER2, -1)
		}

		// With unread input, Close sends only a reset, so send the FIN now.
		if !hasNoInput(fd) {
			_ = unix.Shutdown(int(fd), unix.SHUT_WR)
		}
	})
}
