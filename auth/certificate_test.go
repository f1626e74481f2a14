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

// The user is the common name, or else the first URI, or else the first DNS name. The TLS handshake has already checked
// the signature, so self-signed certificates do here.
func TestClientCertificateNamesTheUser(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{Now: clock.Now, Keys: newTestKeyring(t, nil)})
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	// expectUser expects ErrInvalid if want is empty.
	expectUser := func(t *testing.T, what string, der []byte, want string) {
		t.Helper()
		var wantErr error
		if want == "" {
			wantErr = ErrInvalid
		}
		for range 2 { // an accepted certificate comes from the cache the second time
			principal, err := Policy{Verifier: verifier}.Authenticate(Credentials{Certificate: der})
			if principal.User != want || !errors.Is(err, wantErr) {
				t.Errorf("%s: got the user %q and %v, want %q and %v", what, principal.User, err, want, wantErr)
			}
		}
	}

	type testCase struct {
		certificate x509.Certificate
		wantUser    string // if empty, the certificate is rejected
	}
	f := func(what string, test testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			test.certificate.SerialNumber = big.NewInt(1)
			// A certificate is valid now, unless its case sets the times.
			if test.certificate.NotAfter.IsZero() {
				test.certificate.NotBefore = clock.Now().Add(-time.Hour)
				test.certificate.NotAfter = clock.Now().Add(time.Hour)
			}

			der, err := x509.CreateCertificate(rand.Reader, &test.certificate, &test.certificate, key.Public(), key)
			if err != nil {
				t.Fatal(err)
			}

			expectUser(t, what, der, test.wantUser)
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

	// These have no wantUser, so they are rejected.
	f("no name", testCase{certificate: x509.Certificate{}})
	f("expired", testCase{
		certificate: x509.Certificate{
			DNSNames:  []string{"a"},
			NotBefore: clock.Now().Add(-2 * time.Hour),
			NotAfter:  clock.Now().Add(-time.Hour),
		},
	})
	f("not valid yet", testCase{
		certificate: x509.Certificate{
			DNSNames:  []string{"a"},
			NotBefore: clock.Now().Add(time.Hour),
			NotAfter:  clock.Now().Add(2 * time.Hour),
		},
	})

	expectUser(t, "no certificate", []byte("garbage"), "")
}
