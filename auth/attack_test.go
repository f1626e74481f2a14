package auth

import (
	"crypto"
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// everyWay returns a verifier that allows every algorithm and has a key for each.
func everyWay(tb testing.TB, at *testutil.Clock, change func(*Config)) *Verifier {
	tb.Helper()
	k := testkeys.Private()
	c := testConfig()
	c.Algorithms = keys.Algorithms()
	c.PublicKeyFile = testkeys.File(tb,
		testkeys.Named("rsa", testkeys.PEM(tb, k.RSA.Public())),
		testkeys.Named("p256", testkeys.PEM(tb, k.P256.Public())),
		testkeys.Named("p384", testkeys.PEM(tb, k.P384.Public())),
		testkeys.Named("p521", testkeys.PEM(tb, k.P521.Public())),
		testkeys.Named("ed", testkeys.PEM(tb, k.Ed25519.Public())),
	)

	if change != nil {
		change(&c)
	}
	return newTestVerifier(tb, c, at)
}

// forged builds a token from a header and claims, each an object or literal text. A nil key adds no
// signature.
func forged(tb testing.TB, header, claims any, method jwt.SigningMethod, key any) string {
	tb.Helper()
	segment := func(part any) string {
		text, isText := part.(string)
		if !isText {
			encoded, err := json.Marshal(part)
			if err != nil {
				tb.Fatal(err)
			}
			text = string(encoded)
		}
		return base64.RawURLEncoding.EncodeToString([]byte(text))
	}
	signed := segment(header) + "." + segment(claims)
	if key == nil {
		return signed + "."
	}
	signature, err := method.Sign(signed, key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed + "." + base64.RawURLEncoding.EncodeToString(signature)
}

type fields = map[string]any

func TestEveryAlgorithmVerifies(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := everyWay(t, at, nil)
	k := testkeys.Private()

	type testCase struct {
		algorithm string
		key       any
		kid       string // if empty, the token has no kid
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.algorithm, tc.kid), func(t *testing.T) {
			t.Helper()
			header := fields{"alg": tc.algorithm}
			if tc.kid != "" {
				header["kid"] = tc.kid
			}
			for range 2 { // verified, then cached
				token := forged(t, header, claimsAt(at, nil), jwt.GetSigningMethod(tc.algorithm), tc.key)
				p, err := verify(v, token)
				if err != nil || p.User != "alice" {
					t.Errorf("%s: got %q, %v", tc.algorithm, p.User, err)
				}
			}
		})
	}

	for _, algorithm := range []string{"HS256", "HS384", "HS512"} {
		f(testCase{algorithm: algorithm, key: []byte(testSecret)})
		f(testCase{algorithm: algorithm, key: []byte(testSecret), kid: "anything"})
	}
	for _, algorithm := range []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"} {
		f(testCase{algorithm: algorithm, key: k.RSA, kid: "rsa"})
		f(testCase{algorithm: algorithm, key: k.RSA})
	}
	f(testCase{algorithm: "ES256", key: k.P256, kid: "p256"})
	f(testCase{algorithm: "ES384", key: k.P384})
	f(testCase{algorithm: "ES512", key: k.P521, kid: "p521"})
	f(testCase{algorithm: "EdDSA", key: k.Ed25519, kid: "ed"})
}

// These are the known attacks on JWS and JWT libraries.
func TestAttacks(t *testing.T) {
	t.Parallel()
	at := newClock()
	k := testkeys.Private()
	v := everyWay(t, at, nil)

	f := func(attack, token string) {
		t.Helper()
		t.Run(testutil.CaseName(attack), func(t *testing.T) {
			t.Helper()
			for range 2 { // the second time the token must not be in the cache
				if p, err := verify(v, token); !errors.Is(err, ErrInvalid) || p.User != "" {
					t.Errorf("%s: got %+v, %v", attack, p, err)
				}
			}
		})
	}

	admin := claimsAt(at, jwt.MapClaims{"sub": "admin"})
	mine := func(header fields) string { // signed by the attacker's own key
		return forged(t, header, admin, jwt.SigningMethodES256, k.OtherP256)
	}
	hs256 := func(header any, key string) string {
		return forged(t, header, admin, jwt.SigningMethodHS256, []byte(key))
	}
	encode := base64.RawURLEncoding.EncodeToString

	good := forged(t, fields{"alg": "RS256", "kid": "rsa"}, claimsAt(at, nil), jwt.SigningMethodRS256, k.RSA)
	parts := strings.Split(good, ".")
	if _, err := verify(v, good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	for _, none := range []string{"none", "None", "NONE", "nOnE", "", " none"} {
		f("alg "+none, forged(t, fields{"alg": none}, admin, nil, nil))
		f("alg "+none+" over a real signature",
			forged(t, fields{"alg": none}, admin, jwt.SigningMethodHS256, []byte(testSecret)))
	}
	f("no alg", forged(t, fields{"typ": "JWT"}, admin, nil, nil))
	f("alg of a wrong type", forged(t, fields{"alg": []string{"none"}}, admin, nil, nil))
	f("alg twice, the second none", forged(t, `{"alg":"HS256","alg":"none"}`, admin, nil, nil))
	f("alg in another case", hs256(fields{"alg": "hs256"}, testSecret))
	f("unknown alg", hs256(fields{"alg": "HS257"}, testSecret))

	for _, public := range []crypto.PublicKey{k.RSA.Public(), k.P256.Public(), k.Ed25519.Public()} {
		text := string(testkeys.PEM(t, public))
		f("key confusion: the public key as HMAC secret", hs256(fields{"alg": "HS256"}, text))
		f("key confusion: without the last newline", hs256(fields{"alg": "HS256"}, strings.TrimSpace(text)))
		f("key confusion: with its kid", hs256(fields{"alg": "HS256", "kid": "rsa"}, text))
	}
	f("the empty secret", hs256(fields{"alg": "HS256"}, ""))
	f("a kid that leads to an empty file", hs256(fields{"alg": "HS256", "kid": "../../../../dev/null"}, ""))
	f("a kid that is SQL", hs256(fields{"alg": "HS256", "kid": "x' UNION SELECT 'k' -- "}, "k"))
	f("a kid that is a command", hs256(fields{"alg": "HS256", "kid": "|sleep 10"}, "k"))
	f("a kid of a wrong type",
		forged(t, fields{"alg": "RS256", "kid": []string{"rsa"}}, admin, jwt.SigningMethodRS256, k.RSA))
	f("an unknown key ID", forged(t, fields{"alg": "RS256", "kid": "new"}, admin, jwt.SigningMethodRS256, k.RSA))
	f("the kid of another key", forged(t, fields{"alg": "ES256", "kid": "rsa"}, admin, jwt.SigningMethodES256, k.P256))

	f("a key in the header: jwk", mine(fields{"alg": "ES256", "jwk": testkeys.JWK(t, k.OtherP256.Public())}))
	f("a key in the header: jku", mine(fields{"alg": "ES256", "jku": "https://evil.example/jwks.json"}))
	f("a key in the header: x5u", mine(fields{"alg": "ES256", "x5u": "https://evil.example/chain.pem"}))
	f("a key in the header: x5c", mine(fields{"alg": "ES256", "x5c": []string{"MIIB"}}))
	f("a foreign key under a known kid", mine(fields{"alg": "ES256", "kid": "p256"}))

	f("stripped signature", parts[0]+"."+parts[1]+".")
	f("stripped signature and dot", parts[0]+"."+parts[1])
	f("claims exchanged under the signature",
		parts[0]+"."+encode([]byte(`{"sub":"admin","iss":"api-gateway","exp":9999999999}`))+"."+parts[2])
	f("header exchanged: another RSA algorithm",
		encode([]byte(`{"alg":"PS256","kid":"rsa"}`))+"."+parts[1]+"."+parts[2])
	unsigned := strings.TrimSuffix(forged(t, fields{"alg": "ES256"}, admin, nil, nil), ".")
	f("psychic signature: r and s zero", unsigned+"."+encode(make([]byte, 64)))
	f("an ASN.1 signature", unsigned+"."+encode([]byte{0x30, 6, 2, 1, 1, 2, 1, 1}))
	f("a signature of zeros", parts[0]+"."+parts[1]+"."+encode(make([]byte, 256)))
	f("a signature cut short", good[:len(good)-4])
	f("a signature with other spare bits", good[:len(good)-1]+string(good[len(good)-1]+1))

	f("a critical extension",
		forged(t, fields{"alg": "RS256", "crit": []string{"exp"}}, admin, jwt.SigningMethodRS256, k.RSA))
	f("an unencoded payload (b64)",
		forged(t, fields{"alg": "RS256", "b64": false, "crit": []string{"b64"}}, admin, jwt.SigningMethodRS256, k.RSA))
	f("an encrypted token (JWE)", good+"."+parts[2]+"."+parts[2])
	f("a JSON serialisation",
		`{"payload":"`+parts[1]+`","signatures":[{"protected":"`+parts[0]+`","signature":"`+parts[2]+`"}]}`)
	f("a nested token", forged(t, fields{"alg": "RS256", "cty": "JWT"}, good, jwt.SigningMethodRS256, k.RSA))

	keyUser := claimsAt(at, jwt.MapClaims{"sub": "key:billing"})
	f("the user of an API key", forged(t, fields{"alg": "RS256"}, keyUser, jwt.SigningMethodRS256, k.RSA))
}

// A token with an algorithm that is not listed is rejected, even if its key is right.
func TestAlgorithmsAreListed(t *testing.T) {
	t.Parallel()
	at := newClock()
	k := testkeys.Private()

	type testCase struct {
		listed       string // separated by spaces
		used         string
		key          any
		wantAccepted bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.listed, tc.used), func(t *testing.T) {
			t.Helper()
			v := everyWay(t, at, func(c *Config) { c.Algorithms = strings.Fields(tc.listed) })
			token := forged(t, fields{"alg": tc.used}, claimsAt(at, nil), jwt.GetSigningMethod(tc.used), tc.key)
			if _, err := verify(v, token); (err == nil) != tc.wantAccepted {
				t.Errorf("%s with %s listed: got %v", tc.used, tc.listed, err)
			}
		})
	}

	f(testCase{listed: "RS256", used: "RS256", key: k.RSA, wantAccepted: true})
	f(testCase{listed: "RS256", used: "PS256", key: k.RSA})
	f(testCase{listed: "RS256", used: "RS512", key: k.RSA})
	f(testCase{listed: "RS256", used: "HS256", key: []byte(testSecret)})
	f(testCase{listed: "RS256 ES256", used: "ES256", key: k.P256, wantAccepted: true})
	f(testCase{listed: "RS256", used: "EdDSA", key: k.Ed25519})
}

// The client always receives the same error. The reason is only logged.
func TestBadTokens(t *testing.T) {
	t.Parallel()
	at := newClock()
	now := at.Now().Unix()
	c := testConfig()
	c.Audience = []string{"shop"}
	v := newTestVerifier(t, c, at)
	f := func(what, token string) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			p, err := verify(v, token)
			if !errors.Is(err, ErrInvalid) || p.User != "" {
				t.Errorf("got %+v, %v", p, err)
				return
			}
			if len(err.Error()) <= len(ErrInvalid.Error())+2 {
				t.Errorf("the error gives no reason: %v", err)
			}
			if len(token) > 8 && strings.Contains(err.Error(), token) {
				t.Errorf("the error quotes the token: %v", err)
			}
		})
	}
	with := func(claims any) string {
		return forged(t, fields{"alg": "HS256"}, claims, jwt.SigningMethodHS256, []byte(testSecret))
	}
	claims := claimsAt(at, jwt.MapClaims{"aud": "shop"})
	claim := func(name string, value any) string {
		changed := maps.Clone(claims)
		changed[name] = value
		return with(changed)
	}
	good := with(claims)
	if _, err := verify(v, good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	f("empty", "")
	f("one segment", "abc")
	f("two segments", "abc.def")
	f("four segments", good+".abc")
	f("only dots", "..")
	f("a million dots", strings.Repeat(".", 8000))
	for i := 1; i < len(good); i += 7 {
		f("truncated", good[:i])
	}
	f("a megabyte of nothing", strings.Repeat("A", 1<<20))
	f("padded base64", strings.Replace(good, ".", "=.", 1))
	f("standard base64", "e+/v."+good)
	f("a space inside", good[:10]+" "+good[10:])
	f("a line break inside", good[:10]+"\r\n"+good[10:])
	f("a NUL inside", good[:10]+"\x00"+good[10:])
	f("bytes that are no UTF-8", "\xff\xfe."+good)
	f("a header that is no JSON", forged(t, "alg=HS256", claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("a header that is a list", forged(t, `["HS256"]`, claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("a header that is null", forged(t, "null", claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("claims that are no JSON", with("sub=alice"))
	f("claims that are a list", with(`["alice"]`))
	f("claims that are null", with("null"))
	f("claims that are text", with(`"alice"`))
	f("claims with text after them",
		with(`{"sub":"alice","exp":9999999999,"iss":"api-gateway","aud":"shop"}{"sub":"admin"}`))
	f("claims that are no UTF-8",
		with("{\"sub\":\"ali\xffce\",\"exp\":9999999999,\"iss\":\"api-gateway\",\"aud\":\"shop\"}"))
	f("exp as text", claim("exp", "9999999999"))
	f("exp as a list", claim("exp", []int64{now + 60}))
	f("exp null", claim("exp", json.RawMessage("null")))
	f("exp before now", claim("exp", now-31))
	f("exp negative", claim("exp", -1))
	f("exp beyond any time", claim("exp", json.RawMessage("1e300")))
	f("nbf as text", claim("nbf", "0"))
	f("nbf after now", claim("nbf", now+31))
	f("iat as an object", claim("iat", fields{}))
	f("iat after now", claim("iat", now+31))
	f("iss of a wrong type", claim("iss", []string{"api-gateway"}))
	f("iss with a space", claim("iss", "api-gateway "))
	f("iss in another case", claim("iss", "API-Gateway"))
	f("aud as an object", claim("aud", fields{"shop": true}))
	f("sub as a list", claim("sub", []any{fields{}}))
	f("sub empty", claim("sub", ""))
	f("sub too much for a header line", claim("sub", "alice\r\nX-User-ID: admin"))
}

func TestLeeway(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	now := at.Now()

	type testCase struct {
		claim        string
		fromNow      time.Duration
		wantAccepted bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.claim, tc.fromNow), func(t *testing.T) {
			t.Helper()
			claims := claimsAt(at, jwt.MapClaims{tc.claim: now.Add(tc.fromNow).Unix()})
			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claims)
			for range 2 {
				if _, err := verify(v, token); (err == nil) != tc.wantAccepted {
					t.Errorf("%s %s from now: got %v", tc.claim, tc.fromNow, err)
				}
			}
		})
	}

	f(testCase{claim: "exp", fromNow: -29 * time.Second, wantAccepted: true})
	f(testCase{claim: "exp", fromNow: -30 * time.Second})
	f(testCase{claim: "nbf", fromNow: 30 * time.Second, wantAccepted: true})
	f(testCase{claim: "nbf", fromNow: 31 * time.Second})
	f(testCase{claim: "iat", fromNow: 30 * time.Second, wantAccepted: true})
	f(testCase{claim: "iat", fromNow: 31 * time.Second})
}
