package acme

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"strings"
	"time"
)

// selfSignedLifetime is how long the placeholder from newSelfSigned is valid.
const selfSignedLifetime = 10 * 365 * 24 * time.Hour

// Certificate returns the certificate of a domain, and nil if there is none yet. It never waits for an order.
func (m *Manager) Certificate(domain string) *tls.Certificate {
	m.mu.RLock()
	d := m.byName[strings.ToLower(domain)]
	m.mu.RUnlock()

	if d == nil {
		return nil
	}
	return d.served()
}

// AnyCertificate returns a certificate for clients that name no domain, such as health checks.
func (m *Manager) AnyCertificate() *tls.Certificate {
	for _, d := range m.allDomains() {
		if certificate := d.served(); certificate != nil {
			return certificate
		}
	}
	return m.selfSigned
}

// newSelfSigned returns a self-signed placeholder, which is served until a real certificate is available.
func newSelfSigned(domain string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		DNSNames:     []string{domain},
		NotAfter:     time.Now().Add(selfSignedLifetime),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
