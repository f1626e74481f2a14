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

	type testCase struct {
		certificate x509.Certificate
		wantUser    string // if empty, the certificate is rejected
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			tc.certificate.SerialNumber = big.NewInt(1)
			if tc.certificate.NotAfter.IsZero() {
				tc.certificate.NotBefore = at.Now().Add(-time.Hour)
				tc.certificate.NotAfter = at.Now().Add(time.Hour)
			}
			der, err := x509.CreateCertificate(rand.Reader, &tc.certificate, &tc.certificate, key.Public(), key)
			if err != nil {
				t.Fatal(err)
			}
			check(t, what, der, tc.wantUser)
		})
	}

	uri := []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/billing"}}
	f("a common name", testCase{
		certificate: x509.Certificate{Subject: pkix.Name{CommonName: "billing"}, URIs: uri},
		wantUser:    "cert:billing",
	})
	f("a URI", testCase{
		certificate: x509.Certificate{
			URIs:     uri,
			DNSNames: []string{"billing.example.com"},
		},
		wantUser: "cert:spiffe://example.com/billing",
	})
	f("a domain", testCase{
		certificate: x509.Certificate{DNSNames: []string{"billing.example.com"}},
		wantUser:    "cert:billing.example.com",
	})
	f("no name", testCase{certificate: x509.Certificate{}})
	f("expired", testCase{
		certificate: x509.Certificate{
			DNSNames:  []string{"a"},
			NotBefore: at.Now().Add(-2 * time.Hour),
			NotAfter:  at.Now().Add(-time.Hour),
		},
	})
	f("not valid yet", testCase{
		certificate: x509.Certificate{
			DNSNames:  []string{"a"},
			NotBefore: at.Now().Add(time.Hour),
			NotAfter:  at.Now().Add(2 * time.Hour),
		},
	})
	check(t, "no certificate", []byte("garbage"), "")
}
