package server

import (
	"net"
	"net/netip"
	"time"
)

// ServePipe serves a connection of 127.0.0.1 that reads, writes and times out through pipe, so that it works in virtual
// time. socket must be connected. It carries no data, and only answers the questions that the server asks the kernel.
func (s *Server) ServePipe(pipe net.Conn, socket *net.TCPConn) {
	l := s.listener
	conn := &Conn{socket: socket, listener: l, ip: netip.MustParseAddr("127.0.0.1")}
	conn.timed = timedSocket{
		Conn:     pipe,
		tcp:      socket,
		openedAt: time.Now(),
		timeout:  l.timeouts().Write,
		progress: receivedBytes,
	}
	conn.Conn = &conn.timed
	conn.lines.BufferSize = s.listener.limits.headerBytes

	l.mu.Lock()
	l.open[conn] = struct{}{}
	l.mu.Unlock()

	l.serveConn(conn)
}
