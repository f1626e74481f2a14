// Package pipes connects clients to a server without a network, for tests in virtual time.
package pipes

import (
	"context"
	"net"
	"net/netip"
	"sync"
)

// Listener is a [net.Listener] for connections from [net.Pipe].
type Listener struct {
	conns  chan net.Conn
	closed chan struct{}
	close  sync.Once
}

// Listen returns an open listener.
func Listen() *Listener { return &Listener{conns: make(chan net.Conn), closed: make(chan struct{})} }

// Dial connects to the listener, whatever the address is.
func (l *Listener) Dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	return l.connect(client, server)
}

// DialFrom connects to the listener, which sees a client with this ip:port.
func (l *Listener) DialFrom(addr netip.AddrPort) (net.Conn, error) {
	client, server := net.Pipe()
	return l.connect(client, addressedConn{Conn: server, remote: net.TCPAddrFromAddrPort(addr)})
}

type addressedConn struct {
	net.Conn

	remote net.Addr
}

// RemoteAddr implements [net.Conn].
func (c addressedConn) RemoteAddr() net.Addr { return c.remote }

func (l *Listener) connect(client, server net.Conn) (net.Conn, error) {
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Accept implements [net.Listener].
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *Listener) Close() error {
	l.close.Do(func() { close(l.closed) })
	return nil
}

// Addr implements [net.Listener].
func (*Listener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }
