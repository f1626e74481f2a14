// Package testkeys has keys that sign tokens in tests, and writes them as identity providers do.
package testkeys

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// Private returns private keys for all tests of a process, because generating an RSA key is slow. RSA has 2048 bits,
// the least that the gateway accepts, and WeakRSA has 1024.
var Private = sync.OnceValue(func() (keys struct {
	RSA, WeakRSA    *rsa.PrivateKey
	P256, OtherP256 *ecdsa.PrivateKey
	P384, P521      *ecdsa.PrivateKey
	Ed25519         ed25519.PrivateKey
},
) {
	must := func(err error) {
		if err != nil {
			panic(err)
		}
	}

	var err error
	keys.RSA, err = rsa.GenerateKey(rand.Reader, 2048)
	must(err)
	keys.WeakRSA, err = rsa.GenerateKey(rand.Reader, 1024)
	must(err)

	for curve, key := range map[elliptic.Curve]**ecdsa.PrivateKey{
		elliptic.P256(): &keys.P256,
		elliptic.P384(): &keys.P384,
		elliptic.P521(): &keys.P521,
	} {
		*key, err = ecdsa.GenerateKey(curve, rand.Reader)
		must(err)
	}
	keys.OtherP256, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)

	_, keys.Ed25519, err = ed25519.GenerateKey(rand.Reader)
	must(err)
	return keys
})

// PEM encodes a public key like openssl.
func PEM(tb testing.TB, public crypto.PublicKey) []byte {
	tb.Helper()
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		tb.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
}

// File writes public keys to a file and returns its path.
func File(tb testing.TB, parts ...[]byte) string {
	tb.Helper()
	path := filepath.Join(tb.TempDir(), "keys.pem")
	if err := os.WriteFile(path, bytes.Join(parts, []byte("\n")), 0o600); err != nil {
		tb.Fatal(err)
	}
	return path
}

// Named adds the kid of a key in PEM.
func Named(id string, block []byte) []byte { return append([]byte("kid: "+id+"\n"), block...) }

// JWK encodes a public key for a JWKS. Then it applies changes, pairs of member and value. The value nil
// removes a member.
func JWK(tb testing.TB, public crypto.PublicKey, change ...any) map[string]any {
	tb.Helper()
	encode := base64.RawURLEncoding.EncodeToString
	members := map[string]any{"use": "sig"}
	switch k := public.(type) {
	case *rsa.PublicKey:
		members["kty"] = "RSA"
		members["n"] = encode(k.N.Bytes())
		members["e"] = encode(big.NewInt(int64(k.E)).Bytes())
	case *ecdsa.PublicKey:
		point, err := k.Bytes()
		if err != nil {
			tb.Fatal(err)
		}
		half := (len(point) - 1) / 2
		members["kty"] = "EC"
		members["crv"] = k.Curve.Params().Name
		members["x"] = encode(point[1 : 1+half])
		members["y"] = encode(point[1+half:])
	case ed25519.PublicKey:
		members["kty"] = "OKP"
		members["crv"] = "Ed25519"
		members["x"] = encode(k)
	}

	for i := 0; i < len(change); i += 2 {
		members[change[i].(string)] = change[i+1]
		if change[i+1] == nil {
			delete(members, change[i].(string))
		}
	}
	return members
}

// JWKS returns the document of an endpoint.
func JWKS(tb testing.TB, keys ...map[string]any) []byte {
	tb.Helper()
	text, err := json.Marshal(map[string]any{"keys": keys})
	if err != nil {
		tb.Fatal(err)
	}
	return text
}
