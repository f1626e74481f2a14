package transport

import (
	"net"
	"syscall"
)

// finishOnClose makes Close send a FIN, and free the local port as soon as the peer has acknowledged it (TCP_LINGER2 in
// tcp(7)). The peer reads a normal end, but its later writes fail. Errors only mean that the socket is closed already.
func finishOnClose(socket net.Conn) {
	tcp, ok := socket.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_LINGER2, -1)

		// With unread input, Close sends only a reset, so send the FIN now.
		if !hasNoInput(fd) {
			_ = syscall.Shutdown(int(fd), syscall.SHUT_WR)
		}
	})
}
