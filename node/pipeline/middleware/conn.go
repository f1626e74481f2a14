package middleware

import (
	"crypto/tls"
	"errors"
	"net"
)

var errNoConn = errors.New("middleware cannot use the connection of the client")

// clientConn is the client's connection as middleware sees it. It has the addresses, but cannot be read, written or
// closed. Whatever a middleware wrote to it, for example with c.SendEarlyHints, could end up in another response.
type clientConn struct{ net.Conn }

func (clientConn) Read([]byte) (int, error)  { return 0, errNoConn }
func (clientConn) Write([]byte) (int, error) { return 0, errNoConn }
func (clientConn) Close() error              { return errNoConn }

// clientTLSConn is the connection of a client that uses https. fasthttp recognizes it by these methods.
type clientTLSConn struct{ clientConn }

func (clientTLSConn) Handshake() error { return nil }

// ConnectionState returns the state of the real connection. It is empty if a load balancer has terminated TLS.
func (c clientTLSConn) ConnectionState() (state tls.ConnectionState) {
	if conn, ok := c.Conn.(interface{ ConnectionState() tls.ConnectionState }); ok {
		state = conn.ConnectionState()
	}
	return state
}

func newClientConn(conn net.Conn, publicScheme string) net.Conn {
	if publicScheme == "https" {
		return clientTLSConn{clientConn{conn}}
	}
	return clientConn{conn}
}
