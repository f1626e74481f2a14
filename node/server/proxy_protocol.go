package server

import (
	"bufio"
	"errors"
	"io"
	"net"

	"github.com/pires/go-proxyproto"
)

// proxyHeaderSize is large enough for most PROXY protocol headers.
const proxyHeaderSize = 256

// proxiedConn is a connection from a load balancer. It can begin with a PROXY protocol header, which contains the
// address of the client.
type proxiedConn struct {
	net.Conn

	conn       *Conn
	headerRead bool
	rest       *bufio.Reader // what was read after the header; nil: nothing
}

// Read reads the header first.
func (c *proxiedConn) Read(b []byte) (int, error) {
	if !c.headerRead {
		if err := c.readHeader(); err != nil {
			return 0, err
		}
		c.headerRead = true
	}
	if c.rest != nil && c.rest.Buffered() > 0 {
		return c.rest.Read(b)
	}
	c.rest = nil
	return c.Conn.Read(b)
}

func (c *proxiedConn) readHeader() error {
	c.rest = bufio.NewReaderSize(c.Conn, proxyHeaderSize)
	if _, err := c.rest.Peek(1); err != nil { // otherwise, a closed connection would look like one without a header
		return err
	}
	header, err := proxyproto.Read(c.rest)
	if errors.Is(err, proxyproto.ErrNoProxyProtocol) {
		return nil
	}
	if err != nil {
		return err
	}
	source, _, isTCP := header.TCPAddrs()
	if !isTCP || header.Command.IsLocal() { // such as a health check of the load balancer
		c.conn.hasUnknownClient = true
		return nil
	}
	c.conn.ip = source.AddrPort().Addr().Unmap()
	if !c.conn.listener.count(c.conn) {
		return io.EOF
	}
	return nil
}
