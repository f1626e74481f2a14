package auth

import (
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// BenchmarkAdmit compares cached tokens with tokens that are verified each time.
func BenchmarkAdmit(b *testing.B) {
	clock := newClock()
	private := testkeys.Private()
	tests := []struct {
		algorithm string
		key       any
	}{
		{"HS256", []byte(testSecret)},
		{"RS256", private.RSA},
		{"ES256", private.P256},
		{"EdDSA", private.Ed25519},
	}
	for _, test := range tests {
		verifier := newVerifierWithAllKeys(b, clock, nil)
		method := jwt.GetSigningMethod(test.algorithm)
		token := buildToken(b, fields{"alg": test.algorithm}, validClaims(clock, nil), method, test.key)

		b.Run(test.algorithm+"/remembered", func(b *testing.B) {
			credentials := bearer(token)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := (Policy{Verifier: verifier}).Authenticate(credentials); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(test.algorithm+"/verified", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := verifier.verify(token, verifier.tokenVersion()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkAdmitAPIKey(b *testing.B) {
	verifier := mustNewVerifier(b, Issuers{testConfig()}, Options{
		Now:     newClock().Now,
		Keys:    newTestKeyring(b, nil),
		APIKeys: []APIKey{{Name: "one", Hash: hashOf("key-one")}},
	})
	credentials := Credentials{APIKey: []byte("key-one")}

	b.ReportAllocs()
	for b.Loop() {
		if _, err := (Policy{Verifier: verifier}).Authenticate(credentials); err != nil {
			b.Fatal(err)
		}
	}
}
