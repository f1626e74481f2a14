package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
)

// tlsConn is a Conn that uses TLS. fasthttp recognises TLS by the methods Handshake and ConnectionState.
type tlsConn struct{ *Conn }

// Handshake does nothing, because the server has run the handshake before the first request.
func (tlsConn) Handshake() error { return nil }

// handshake runs the TLS handshake if the connection uses TLS. If the client sends plain HTTP instead, it gets a 400
// that tells it to use https.
func (c *Conn) handshake() error {
	secure, isTLS := c.Conn.(*tlslimit.Conn)
	if !isTLS {
		return nil
	}

	err := secure.Handshake()
	c.startReadTimeout() // the first request gets the full time, however long the handshake took

	notTLS, ok := errors.AsType[tls.RecordHeaderError](err)
	if ok && notTLS.Conn != nil && looksLikeHTTP(notTLS.RecordHeader) {
		_, _ = io.WriteString(notTLS.Conn, "HTTP/1.0 400 Bad Request\r\n"+
			"Content-Type: text/plain\r\n"+
			"Cache-Control: no-store\r\n\r\n"+
			"This port needs https.\n")
	}
	return err
}

// looksLikeHTTP reports whether the first bytes of a connection begin with three capital letters, as HTTP methods do.
func looksLikeHTTP(start [5]byte) bool {
	return !slices.ContainsFunc(start[:3], func(b byte) bool { return b < 'A' || b > 'Z' })
}

// ConnectionState returns the result of the handshake.
func (c tlsConn) ConnectionState() tls.ConnectionState {
	return c.carrier().Conn.(*tlslimit.Conn).ConnectionState()
}

// verifiedClient caches the result of verifying a connection's client certificate against one pool of roots.
type verifiedClient struct {
	roots       *x509.CertPool
	certificate []byte // in DER, or nil if roots do not trust the certificate
}

// ClientCertificate returns the client's certificate in DER, or nil if it has sent none, or if it does not chain to one
// of roots. It also returns nil if a load balancer may have terminated the client's TLS, because the certificate would
// then identify the load balancer.
//
// The handshake has already verified the chain, but a reload can remove a certificate authority while the connection is
// open. So the chain is verified again, and the result is cached until roots changes.
func (c *Conn) ClientCertificate(roots *x509.CertPool) []byte {
	carrier := c.carrier()
	conn, isTLS := carrier.Conn.(*tlslimit.Conn)
	if !isTLS || roots == nil || carrier.balancerTLS != tlsNotTerminated {
		return nil
	}

	if last := carrier.verifiedClient.Load(); last != nil && last.roots == roots {
		return last.certificate
	}

	chain := conn.ConnectionState().PeerCertificates
	if len(chain) == 0 {
		return nil
	}

	options := x509.VerifyOptions{
		Roots:         roots,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, intermediate := range chain[1:] {
		options.Intermediates.AddCert(intermediate)
	}

	result := &verifiedClient{roots: roots}
	if _, err := chain[0].Verify(options); err == nil {
		result.certificate = chain[0].Raw
	}
	carrier.verifiedClient.Store(result)
	return result.certificate
}
