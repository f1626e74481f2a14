package auth

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"net/url"
	"testing"
	"time"
)

func TestClientCertificates(t *testing.T) {
	t.Parallel()
	at := newClock()
	v, err := NewVerifier(Issuers{testConfig()}, Options{Now: at.Now, Keys: newTestKeyring(t, nil)})
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	check := func(t *testing.T, what string, der []byte, want string) {
		t.Helper()
		for range 2 { // the second result is from the cache
			p, err := Policy{Verifier: v}.Authenticate(Credentials{Certificate: der})
			if p.User != want || (want == "") != errors.Is(err, ErrInvalid) {
				t.Errorf("%s: got the user %q and error %v, want %q", what, p.User, err, want)
			}
		}
	}
	f := func(what, want string, certificate x509.Certificate) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			certificate.SerialNumber = big.NewInt(1)
			if certificate.NotAfter.IsZero() {
				certificate.NotBefore, certificate.NotAfter = at.Now().Add(-time.Hour), at.Now().Add(time.Hour)
			}
			der, err := x509.CreateCertificate(rand.Reader, &certificate, &certificate, key.Public(), key)
			if err != nil {
				t.Fatal(err)
			}
			check(t, what, der, want)
		})
	}
	uri := []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/billing"}}
	f("a common name", "cert:billing", x509.Certificate{Subject: pkix.Name{CommonName: "billing"}, URIs: uri})
	f("a URI", "cert:spiffe://example.com/billing", x509.Certificate{URIs: uri, DNSNames: []string{"billing.example.com"}})
	f("a domain", "cert:billing.example.com", x509.Certificate{DNSNames: []string{"billing.example.com"}})
	f("no name", "", x509.Certificate{})
	f("expired", "", x509.Certificate{DNSNames: []string{"a"}, NotBefore: at.Now().Add(-2 * time.Hour), NotAfter: at.Now().Add(-time.Hour)})
	f("not valid yet", "", x509.Certificate{DNSNames: []string{"a"}, NotBefore: at.Now().Add(time.Hour), NotAfter: at.Now().Add(2 * time.Hour)})
	check(t, "no certificate", []byte("garbage"), "")
}
