package acme

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"strings"
	"time"
)

// selfSignedLifetime is how long the placeholder from newSelfSigned is valid.
const selfSignedLifetime = 10 * 365 * 24 * time.Hour

// Certificate returns the certificate of a domain, and nil if there is none yet. It never waits for an order.
func (m *Manager) Certificate(domain string) *tls.Certificate {
	d := m.findDomain(domain)
	if d == nil {
		return nil
	}
	return d.served()
}

// Placeholder returns the self-signed certificate that a domain gets while it waits for its first one. It returns nil
// if the domain is not one of the manager's.
func (m *Manager) Placeholder(domain string) *tls.Certificate {
	if m.findDomain(domain) == nil {
		return nil
	}
	return m.selfSigned
}

func (m *Manager) findDomain(name string) *domainState {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.byName[strings.ToLower(name)]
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

// newSelfSigned returns a self-signed placeholder, which is served until a real certificate is available. It names no
// domain, because all domains share it, and the clients of one must not learn the name of another.
func newSelfSigned() (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: "no certificate yet"},
		NotAfter:     time.Now().Add(selfSignedLifetime),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
