// Package tlslimit bounds the memory that a TLS client can make a server hold outside of its application data.
//
// crypto/tls buffers handshake messages of up to 256 KiB, even unrequested ones and after the handshake. And a parsed
// message can be twelve times as large as it was on the wire. It has no setting for either, so this package limits how
// much it may read. The price is that a client's certificates must fit into about 13 kB, and that a client with a long
// chain cannot resume its sessions.
//
// Its tests are in tests/node/protocols.
package tlslimit

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
)

const (
	// MaxHandshake limits all that a client sends in a handshake, in bytes. A post-quantum ClientHello has 2 kB. The
	// worst one of this size holds about 275 KiB until the handshake times out.
	MaxHandshake = 16 << 10

	// maxWithoutData limits how many bytes a client sends afterwards between two parts of application data. One record
	// can have 18 KiB (RFC 5246 section 6.2.3).
	maxWithoutData = 32 << 10

	// maxTicket limits a session ticket, in bytes. It contains the client's certificates, and a handshake can have them
	// three times: in the tickets of two ClientHellos, and again if the server cannot resume the session.
	maxTicket = MaxHandshake / 4

	// maxURIs limits the URIs in all certificates of a client. A SPIFFE certificate has one. Parsed, a URI can be 75
	// times as large as on the wire, which no other part of a certificate comes close to.
	maxURIs = 100
)

// ErrTooLarge means that a client has exceeded a limit. The connection is then unusable.
var ErrTooLarge = fmt.Errorf(
	"the TLS handshake is too large; a client may send at most %d bytes, and its certificates may have %d URIs",
	MaxHandshake, maxURIs)

// Conn is the server's side of a TLS connection. Only one goroutine may read at a time.
type Conn struct {
	*tls.Conn

	socket        limitedSocket
	isEstablished bool // Read has seen the end of the handshake
}

// Server is like [tls.Server], and lets the client send handshakeBytes, which is at most [MaxHandshake]. If config
// accepts certificates from untrusted clients, see [LimitClientCertificates].
func Server(socket net.Conn, config *tls.Config, handshakeBytes int) *Conn {
	c := &Conn{socket: limitedSocket{Conn: socket, remaining: handshakeBytes}}
	c.Conn = tls.Server(&c.socket, config)
	return c
}

// Read reads application data, and first completes the handshake if that is necessary.
func (c *Conn) Read(b []byte) (int, error) {
	if !c.isEstablished {
		if err := c.Handshake(); err != nil {
			return 0, err
		}
		c.isEstablished = true
		c.socket.remaining = maxWithoutData
	}

	n, err := c.Conn.Read(b)
	if n > 0 {
		c.socket.remaining = maxWithoutData
	}
	return n, err
}

// limitedSocket is the connection below crypto/tls.
type limitedSocket struct {
	net.Conn

	remaining int // bytes that may be read
}

// Read implements [net.Conn].
func (s *limitedSocket) Read(b []byte) (int, error) {
	if s.remaining == 0 {
		return 0, ErrTooLarge
	}

	n, err := s.Conn.Read(b[:min(len(b), s.remaining)])
	s.remaining -= n
	return n, err
}

// LimitClientCertificates sets the hook VerifyPeerCertificate and extends WrapSession, which must be set. Client
// certificates then neither take much memory, nor make a later handshake too large.
func LimitClientCertificates(config *tls.Config) {
	config.VerifyPeerCertificate = checkURIs

	wrap := config.WrapSession
	config.WrapSession = func(conn tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
		ticket, err := wrap(conn, session)
		if len(ticket) > maxTicket {
			return []byte("none"), nil // the hook cannot decline, but an invalid ticket only causes a full handshake
		}
		return ticket, err
	}
}

// checkURIs enforces maxURIs. It looks at all certificates that were sent, because crypto/tls also keeps those that are
// not part of a verified chain, and anybody can create those.
func checkURIs(sent [][]byte, _ [][]*x509.Certificate) error {
	uris := 0
	for _, der := range sent {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		uris += len(certificate.URIs)
	}

	if uris > maxURIs {
		return ErrTooLarge
	}
	return nil
}
