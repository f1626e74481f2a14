package auth

import (
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// BenchmarkAdmit compares cached tokens with tokens that are verified each time.
func BenchmarkAdmit(b *testing.B) {
	at := newClock()
	k := testkeys.Private()
	for _, way := range []struct {
		algorithm string
		key       any
	}{{"HS256", []byte(testSecret)}, {"RS256", k.RSA}, {"ES256", k.P256}, {"EdDSA", k.Ed25519}} {
		v := everyWay(b, at, nil)
		method := jwt.GetSigningMethod(way.algorithm)
		token := forged(b, fields{"alg": way.algorithm}, claimsAt(at, nil), method, way.key)

		b.Run(way.algorithm+"/remembered", func(b *testing.B) {
			shown := Credentials{Authorization: []byte("Bearer " + token)}
			b.ReportAllocs()
			for b.Loop() {
				if _, err := (Policy{Verifier: v}).Authenticate(shown); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(way.algorithm+"/verified", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := v.verify(token, v.tokenVersion()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkAdmitAPIKey(b *testing.B) {
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:     newClock().Now,
		Keys:    newTestKeyring(b, nil),
		APIKeys: []APIKey{{Name: "one", Hash: hashOf("key-one")}},
	})
	if err != nil {
		b.Fatal(err)
	}
	shown := Credentials{APIKey: []byte("key-one")}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := (Policy{Verifier: v}).Authenticate(shown); err != nil {
			b.Fatal(err)
		}
	}
}
