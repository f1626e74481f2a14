package server

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"

	"github.com/pires/go-proxyproto"
	"github.com/pires/go-proxyproto/tlvparse"
)

// proxyHeaderSize is large enough for most PROXY protocol headers.
const proxyHeaderSize = 256

//nolint:gochecknoinits // the library has only this variable, which must not change while it parses
func init() {
	// nginx sends an IPv4 address in a TCP6 line if the two addresses have different families.
	proxyproto.V1AcceptIPv4InTCP6 = true
}

// proxiedConn is a connection from a load balancer. It can begin with a PROXY protocol header, which contains the
// address of the client, and in version 2 can say that the load balancer has terminated TLS.
type proxiedConn struct {
	net.Conn

	conn       *Conn // gets what the header says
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

// readHeader takes the client address and the TLS field from the PROXY protocol header, and counts the connection
// toward that client's max_connections_per_client. It returns io.EOF if the client has too many connections.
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

	c.conn.balancerTLS = balancerTLSOf(header)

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

// balancerTLS is what the TLS field of a PROXY protocol header says about the connection from the client to the load
// balancer. The field is PP2_TYPE_SSL in the specification.
type balancerTLS uint8

const (
	tlsNotTerminated balancerTLS = iota // there is no field, or the load balancer has passed on the client's bytes
	tlsTerminated                       // the client has used TLS, which ends at the load balancer
	tlsUnknown                          // the field is malformed, so neither may be assumed
)

// balancerTLSOf reads the TLS field of a header. It ignores what the field says about a client certificate, because
// server.tls.client_ca_file has not verified that certificate.
func balancerTLSOf(header *proxyproto.Header) balancerTLS {
	// The specification requires a receiver to discard the contents of a LOCAL header.
	if header.Command.IsLocal() {
		return tlsNotTerminated
	}

	fields, _ := header.TLVs() // a list that is cut off has no fields
	for _, field := range fields {
		if field.Type != proxyproto.PP2_TYPE_SSL {
			continue
		}

		ssl, err := tlvparse.SSL(field)
		if err != nil {
			return tlsUnknown
		}
		if ssl.ClientSSL() {
			return tlsTerminated
		}
	}
	return tlsNotTerminated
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
