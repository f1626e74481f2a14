package keys

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestParsePEM(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	text := bytes.Join([][]byte{
		[]byte("# our keys\nkid: 2026-a\n"),
		testkeys.PEM(t, k.RSA.Public()),
		testkeys.Named("2026-b", testkeys.PEM(t, k.P256.Public())),
		testkeys.PEM(t, k.Ed25519.Public()),
		pem.EncodeToMemory(&pem.Block{Type: "RSA PUBLIC KEY", Bytes: x509.MarshalPKCS1PublicKey(&k.RSA.PublicKey)}),
	}, nil)

	keys, err := parsePEM(text)
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, key := range keys {
		got = append(got, key.id+"="+key.algorithms[0])
	}
	if want := "2026-a=RS256 2026-b=ES256 =EdDSA =RS256"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestParsePEMErrors(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	private, err := x509.MarshalPKCS8PrivateKey(k.P256)
	if err != nil {
		t.Fatal(err)
	}
	good := testkeys.PEM(t, k.P256.Public())
	f := func(want string, parts ...[]byte) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if _, err := parsePEM(bytes.Join(parts, nil)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	f("must contain a public key in PEM, got none")
	f("must contain a public key in PEM, got none", []byte("not PEM"))
	f("key 2: is incomplete PEM", good, good[:len(good)-30])
	f("key 1: is invalid PEM", good[:len(good)-30], good)
	f(`key 1: must be a PUBLIC KEY or a CERTIFICATE, got "PRIVATE KEY"`,
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}))
	f(`key 1: cannot be parsed as a certificate`, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: private}))
	f("key 1: cannot be parsed as a public key",
		pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: []byte("junk")}))
	f("key 1: is an RSA key of 1024 bits, allowed: 2048 to 8192", testkeys.PEM(t, k.WeakRSA.Public()))
}

// An invalid key does not affect the others, and the next key does not inherit its kid.
func TestInvalidKeyInFileCostsOneKey(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	good := testkeys.PEM(t, k.P256.Public())
	for name, invalid := range map[string][]byte{
		"weak":      testkeys.PEM(t, k.WeakRSA.Public()),
		"truncated": good[:len(good)-30],
		"junk":      pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("junk")}),
	} {
		t.Run(name, func(t *testing.T) {
			blocks := [][]byte{testkeys.Named("a", good), testkeys.Named("b", invalid), testkeys.Named("c", good)}
			keys, err := parsePEM(bytes.Join(blocks, []byte("\n")))
			if err == nil || len(keys) != 2 || keys[0].id != "a" || keys[1].id != "c" {
				t.Errorf("%s: got %v, %v, want the keys a and c, and an error", invalid, keys, err)
			}
		})
	}
}

// An invalid key does not affect the others (RFC 7517 section 5), and several keys can have the same kid (section 4.5).
func TestInvalidKeyInJWKSCostsOneKey(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	a := testkeys.JWK(t, k.P256.Public(), "kid", "a")
	for name, invalid := range map[string]map[string]any{
		"weak":        testkeys.JWK(t, k.WeakRSA.Public(), "kid", "b"),
		"no modulus":  testkeys.JWK(t, k.RSA.Public(), "kid", "b", "n", nil),
		"numeric kid": testkeys.JWK(t, k.RSA.Public(), "kid", 5),
		"private":     testkeys.JWK(t, k.OtherP256.Public(), "kid", "b", "d", "AAAA"),
		"symmetric":   {"kty": "oct", "kid": "b", "k": "c2VjcmV0"},
	} {
		t.Run(name, func(t *testing.T) {
			keys, _ := parseJWKS(testkeys.JWKS(t, a, invalid, testkeys.JWK(t, k.OtherP256.Public(), "kid", "a")))
			if len(keys) != 2 || len(candidates(keys, "ES256", "a")) != 2 || len(candidates(keys, "ES256", "b")) != 0 {
				t.Errorf("%v: got %v, want both keys with the kid a", invalid, keys)
			}
		})
	}
}

func TestParseJWKS(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	keys, err := parseJWKS(testkeys.JWKS(t,
		testkeys.JWK(t, k.RSA.Public(), "kid", "r", "alg", "PS256"),
		testkeys.JWK(t, k.P256.Public(), "kid", "e"),
		testkeys.JWK(t, k.P384.Public()),
		testkeys.JWK(t, k.P521.Public(), "use", nil),
		testkeys.JWK(t, k.Ed25519.Public(), "alg", "Ed25519", "key_ops", []string{"verify"}),

		// Keys for other purposes and of unknown types are ignored.
		testkeys.JWK(t, k.WeakRSA.Public(), "use", "enc"),
		testkeys.JWK(t, k.RSA.Public(), "alg", "RSA-OAEP-256"),
		testkeys.JWK(t, k.P256.Public(), "crv", "secp256k1"),
		testkeys.JWK(t, k.P256.Public(), "kty", "AKP"),
		testkeys.JWK(t, k.P256.Public(), "key_ops", []string{"deriveKey"}),

		// Certificates in a key are ignored.
		testkeys.JWK(t, k.OtherP256.Public(), "kid", "x",
			"x5u", "https://evil.example/", "x5c", []string{"junk"}, "x5t", "junk"),
	))
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, key := range keys {
		got = append(got, key.id+"="+strings.Join(key.algorithms, "+"))
	}
	if want := "r=PS256 e=ES256 =ES384 =ES512 =EdDSA x=ES256"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestParseJWKSErrors(t *testing.T) {
	t.Parallel()
	k := testkeys.Private()
	good := testkeys.JWK(t, k.P256.Public(), "kid", "a")
	f := func(want string, text []byte) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if _, err := parseJWKS(text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	f("is not a JSON Web Key Set", nil)
	f("is not a JSON Web Key Set", []byte("<!doctype html><title>Sign in</title>"))
	f("is not a JSON Web Key Set", []byte(`{"keys": 5}`))
	f("is not a JSON Web Key Set", append(testkeys.JWKS(t, good), "trailing"...))
	f("got none", []byte(`{}`))
	f("got none", []byte(`null`))
	f("got none", testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "use", "enc")))
	f("key 2: is an RSA key of 1024 bits", testkeys.JWKS(t, good, testkeys.JWK(t, k.WeakRSA.Public())))
	f("out of range", testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "e", "AQ")))
	f("exponent 65536", testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "e", "AQAA")))
	f("key 1: cannot be parsed",
		testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "e", "AQAAAAAAAAAAAQ"))) // more than an int holds
	f("key 1: cannot be parsed", testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "n", "###")))
	f("key 1: cannot be parsed", testkeys.JWKS(t, testkeys.JWK(t, k.P256.Public(), "y", "AAAA"))) // not on the curve
	f("key 1: cannot be parsed", testkeys.JWKS(t, testkeys.JWK(t, k.P256.Public(), "x", nil)))
	f("key 1: cannot be parsed", testkeys.JWKS(t, testkeys.JWK(t, k.Ed25519.Public(), "x", "AAAA")))
	f("does not support the algorithm",
		testkeys.JWKS(t, testkeys.JWK(t, k.RSA.Public(), "alg", "HS256"))) // an invitation to key confusion
	f("does not support the algorithm", testkeys.JWKS(t, testkeys.JWK(t, k.P256.Public(), "alg", "ES384")))
	f("must not be a secret or private key", testkeys.JWKS(t, good, map[string]any{"kty": "oct", "k": "c2VjcmV0"}))
	f("must not be a secret or private key", testkeys.JWKS(t, testkeys.JWK(t, k.P256.Public(), "d", "AAAA")))
}

func TestKeysAreUsedForTheirAlgorithmOnly(t *testing.T) {
	t.Parallel()
	keys := []key{
		{id: "a", algorithms: []string{"RS256"}, material: "a"},
		{id: "b", algorithms: []string{"RS256"}, material: "b"},
		{id: "", algorithms: []string{"RS256"}, material: "any"},
		{id: "a", algorithms: []string{"ES256"}, material: "ec"},
	}

	type testCase struct {
		algorithm string
		kid       string
		want      string // the material of the matching keys, separated by spaces
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.algorithm, tc.kid), func(t *testing.T) {
			t.Helper()
			var got []string
			for _, m := range candidates(keys, tc.algorithm, tc.kid) {
				got = append(got, m.(string))
			}
			if strings.Join(got, " ") != tc.want {
				t.Errorf("%s %q: got %q, want %q", tc.algorithm, tc.kid, got, tc.want)
			}
		})
	}

	f(testCase{algorithm: "RS256", kid: "a", want: "a any"})
	f(testCase{algorithm: "RS256", kid: "c", want: "any"})
	f(testCase{algorithm: "RS256", want: "a b any"})
	f(testCase{algorithm: "ES256", kid: "a", want: "ec"})
	f(testCase{algorithm: "ES256", kid: "b"})
	f(testCase{algorithm: "HS256", kid: "a"})
}

func TestCheckKeyFile(t *testing.T) {
	t.Parallel()

	type testCase struct {
		path      string
		wantValid bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.wantValid), func(t *testing.T) {
			t.Helper()
			if err := CheckFile(tc.path); (err == nil) != tc.wantValid {
				t.Errorf("%s: got %v", tc.path, err)
			}
		})
	}

	f(testCase{path: testkeys.File(t, testkeys.PEM(t, testkeys.Private().P256.Public())), wantValid: true})
	f(testCase{path: testkeys.File(t, []byte("junk"))})
	f(testCase{path: testkeys.File(t, bytes.Repeat([]byte(" "), maxKeyFileBytes+1))})
	f(testCase{path: filepath.Join(t.TempDir(), "none.pem")})
}
