package server

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"

	"github.com/pires/go-proxyproto"
)

// proxyHeaderSize is large enough for most PROXY protocol headers.
const proxyHeaderSize = 256

//nolint:gochecknoinits // the library has only this variable, which must not change while it parses
func init() {
	// nginx sends an IPv4 address in a TCP6 line if the two addresses have different families.
	proxyproto.V1AcceptIPv4InTCP6 = true
}

// proxiedConn is a connection from a load balancer. It can begin with a PROXY protocol header, which contains the
// address of the client.
type proxiedConn struct {
	net.Conn

	conn       *Conn // gets the client address from the header
	headerRead bool
	rest       *bufio.Reader // holds the bytes that were read past the header, and is dropped once it is empty
}

// Read implements [net.Conn]. The first call consumes the PROXY protocol header, if there is one.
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

// readHeader takes the client address from the PROXY protocol header, and counts the connection toward that client's
// max_connections_per_client. It returns io.EOF if the client has too many connections.
func (c *proxiedConn) readHeader() error {
	c.rest = bufio.NewReaderSize(c.Conn, proxyHeaderSize)

	// Check for a read error first. proxyproto.Read would report a closed connection as one that has no header.
	if _, err := c.rest.Peek(1); err != nil {
		return err
	}

	header, err := proxyproto.Read(c.rest)
	if errors.Is(err, proxyproto.ErrNoProxyProtocol) {
		return nil
	}
	if err != nil {
		return err
	}

	client := proxiedClient(header)
	if !client.IsValid() {
		c.conn.hasUnknownClient = true
		return nil
	}

	c.conn.ip = client
	if !c.conn.listener.count(c.conn) {
		return io.EOF
	}
	c.conn.listener.joinTurnstile(c.conn)
	return nil
}

// proxiedClient returns the client in a header. It is the zero Addr if there is none, as in the load balancer's own
// health check.
func proxiedClient(header *proxyproto.Header) netip.Addr {
	source, _, isTCP := header.TCPAddrs()
	if !isTCP || header.Command.IsLocal() {
		return netip.Addr{}
	}
	return source.AddrPort().Addr().Unmap()
}

// peekProxiedClient returns the client in the header that has arrived on a socket, or else the zero Addr. It neither
// waits nor consumes data.
func peekProxiedClient(socket *net.TCPConn) netip.Addr {
	start := make([]byte, proxyHeaderSize)
	n := peekAvailable(socket, start)

	header, err := proxyproto.Read(bufio.NewReaderSize(bytes.NewReader(start[:n]), proxyHeaderSize))
	if err != nil {
		return netip.Addr{}
	}
	return proxiedClient(header)
}
