package pipeline

import (
	"crypto/tls"
	"errors"
	"net"
)

var errNoConn = errors.New("middleware cannot use the connection of the client")

// middlewareConn is the connection of the client as middleware sees it: its addresses. Whatever it wrote to the connection, for
// example with c.SendEarlyHints, could end up in another response.
type middlewareConn struct{ net.Conn }

func (middlewareConn) Read([]byte) (int, error)  { return 0, errNoConn }
func (middlewareConn) Write([]byte) (int, error) { return 0, errNoConn }
func (middlewareConn) Close() error              { return errNoConn }

// middlewareTLSConn is the connection of a client that uses https. fasthttp recognizes it by these methods.
type middlewareTLSConn struct{ middlewareConn }

func (middlewareTLSConn) Handshake() error { return nil }

// ConnectionState is empty if a load balancer has terminated TLS.
func (c middlewareTLSConn) ConnectionState() (state tls.ConnectionState) {
	if conn, ok := c.Conn.(interface{ ConnectionState() tls.ConnectionState }); ok {
		state = conn.ConnectionState()
	}
	return state
}

func newMiddlewareConn(conn net.Conn, publicScheme string) net.Conn {
	if publicScheme == "https" {
		return middlewareTLSConn{middlewareConn{conn}}
	}
	return middlewareConn{conn}
}
