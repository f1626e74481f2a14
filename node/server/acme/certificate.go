package acme

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"
)

// maxRemaining limits how early a certificate is renewed: never while it is valid for longer than this.
const maxRemaining = 30 * 24 * time.Hour

// maxClockSkew is how far ahead the NotBefore of a certificate can be. It covers a clock in the wrong time zone.
const maxClockSkew = 24 * time.Hour

// checkUsable returns an error if a node must not serve the certificate for the domain. A certificate from the future
// would stay for good, because no renewal is newer.
func checkUsable(certificate *tls.Certificate, domain string) error {
	leaf := certificate.Leaf
	if time.Until(leaf.NotBefore) > maxClockSkew {
		notBefore := leaf.NotBefore.Format(time.RFC3339)
		return fmt.Errorf("the certificate is not valid before %s; check the clock of the node", notBefore)
	}
	return leaf.VerifyHostname(domain)
}

// isDue reports whether it is time to order a certificate. That is the case if there is none, or if it expires within a
// third of its lifetime or within maxRemaining, whichever is shorter.
func isDue(certificate *tls.Certificate) bool {
	if certificate == nil {
		return true
	}

	leaf := certificate.Leaf
	lifetime := leaf.NotAfter.Sub(leaf.NotBefore)
	return time.Until(leaf.NotAfter) < min(lifetime/3, maxRemaining)
}

// isNewer reports whether a was issued after b. A nil certificate is older than any other.
func isNewer(a, b *tls.Certificate) bool {
	return a != nil && (b == nil || a.Leaf.NotBefore.After(b.Leaf.NotBefore))
}

// expiry returns when a certificate expires, or the zero time if it is nil.
func expiry(certificate *tls.Certificate) time.Time {
	if certificate == nil {
		return time.Time{}
	}
	return certificate.Leaf.NotAfter
}

// encode returns the private key and the chain in PEM.
func encode(certificate *tls.Certificate) ([]byte, error) {
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	if err != nil {
		return nil, err
	}

	out := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	for _, der := range certificate.Certificate {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return out, nil
}

// decode is the inverse of encode. It returns nil for invalid input.
func decode(text []byte) *tls.Certificate {
	certificate, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil
	}
	return &certificate
}
