package middleware

import (
	"crypto/tls"
	"errors"
	"net"
)

var errNoConn = errors.New("middleware cannot use the connection of the client")

// clientConn is the client's connection as middleware sees it. It has the addresses, but cannot be read, written or
// closed. A direct write, such as by c.SendEarlyHints, would bypass the server, and could end up in the middle of
// another response on the connection.
type clientConn struct{ net.Conn }

func (clientConn) Read([]byte) (int, error)  { return 0, errNoConn }
func (clientConn) Write([]byte) (int, error) { return 0, errNoConn }
func (clientConn) Close() error              { return errNoConn }

// clientTLSConn is the clientConn of a client that uses https. fasthttp's IsTLS reports true for any connection with
// the methods Handshake and ConnectionState.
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
