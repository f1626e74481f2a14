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

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestEveryAlgorithmVerifies(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newVerifierWithAllKeys(t, clock, nil)
	private := testkeys.Private()

	type testCase struct {
		algorithm string
		key       any
		kid       string // if empty, the token has no kid
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.algorithm, test.kid), func(t *testing.T) {
			t.Helper()
			header := fields{"alg": test.algorithm}
			if test.kid != "" {
				header["kid"] = test.kid
			}

			for range 2 { // the second token is a cache hit, unless the algorithm signs with a random number
				token := buildToken(t, header, validClaims(clock, nil), jwt.GetSigningMethod(test.algorithm), test.key)
				principal, err := verify(verifier, token)
				if err != nil || principal.User != "alice" {
					t.Errorf("%s: got %q, %v", test.algorithm, principal.User, err)
				}
			}
		})
	}

	// A secret has no kid, so the token's kid is ignored. Without a kid, all public keys of the right type are tried.
	for _, algorithm := range []string{"HS256", "HS384", "HS512"} {
		f(testCase{algorithm: algorithm, key: []byte(testSecret)})
		f(testCase{algorithm: algorithm, key: []byte(testSecret), kid: "anything"})
	}
	for _, algorithm := range []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"} {
		f(testCase{algorithm: algorithm, key: private.RSA, kid: "rsa"})
		f(testCase{algorithm: algorithm, key: private.RSA})
	}
	f(testCase{algorithm: "ES256", key: private.P256, kid: "p256"})
	f(testCase{algorithm: "ES384", key: private.P384})
	f(testCase{algorithm: "ES512", key: private.P521, kid: "p521"})
	f(testCase{algorithm: "EdDSA", key: private.Ed25519, kid: "ed"})
}

// These are the known attacks on JWS and JWT libraries. Most try to pass the claims of the user "admin".
func TestKnownAttacksAreRejected(t *testing.T) {
	t.Parallel()
	clock := newClock()
	private := testkeys.Private()
	verifier := newVerifierWithAllKeys(t, clock, nil)

	f := func(attack, token string) {
		t.Helper()
		t.Run(testutil.CaseName(attack), func(t *testing.T) {
			t.Helper()
			for range 2 { // twice: the first attempt must not leave the token in the cache as valid
				if principal, err := verify(verifier, token); !errors.Is(err, ErrInvalid) || principal.User != "" {
					t.Errorf("%s: got %+v, %v", attack, principal, err)
				}
			}
		})
	}

	admin := validClaims(clock, jwt.MapClaims{"sub": "admin"})
	withoutSignature := func(header any) string { return buildToken(t, header, admin, nil, nil) }
	signedByAttacker := func(header fields) string {
		return buildToken(t, header, admin, jwt.SigningMethodES256, private.OtherP256)
	}
	signedByIssuer := func(header fields, claims any) string {
		return buildToken(t, header, claims, jwt.SigningMethodRS256, private.RSA)
	}
	hs256 := func(header any, key string) string {
		return buildToken(t, header, admin, jwt.SigningMethodHS256, []byte(key))
	}
	encode := base64.RawURLEncoding.EncodeToString

	// A control: the verifier accepts a proper token. Some attacks below alter this one.
	good := signedByIssuer(fields{"alg": "RS256", "kid": "rsa"}, validClaims(clock, nil))
	if _, err := verify(verifier, good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	// The token chooses no algorithm, or a misspelled one.
	for _, none := range []string{"none", "None", "NONE", "nOnE", "", " none"} {
		f("alg "+none, withoutSignature(fields{"alg": none}))
		f("alg "+none+" over a real signature", hs256(fields{"alg": none}, testSecret))
	}
	f("no alg", withoutSignature(fields{"typ": "JWT"}))
	f("alg of a wrong type", withoutSignature(fields{"alg": []string{"none"}}))
	f("alg twice, the second none", withoutSignature(`{"alg":"HS256","alg":"none"}`))
	f("alg in another case", hs256(fields{"alg": "hs256"}, testSecret))
	f("unknown alg", hs256(fields{"alg": "HS257"}, testSecret))

	// The token chooses a key that the attacker knows, or that does not fit.
	for _, public := range []crypto.PublicKey{private.RSA.Public(), private.P256.Public(), private.Ed25519.Public()} {
		text := string(testkeys.PEM(t, public))
		f("key confusion: the public key as HMAC secret", hs256(fields{"alg": "HS256"}, text))
		f("key confusion: without the last newline", hs256(fields{"alg": "HS256"}, strings.TrimSpace(text)))
		f("key confusion: with its kid", hs256(fields{"alg": "HS256", "kid": "rsa"}, text))
	}
	f("the empty secret", hs256(fields{"alg": "HS256"}, ""))
	f("a kid that leads to an empty file", hs256(fields{"alg": "HS256", "kid": "../../../../dev/null"}, ""))
	f("a kid that is SQL", hs256(fields{"alg": "HS256", "kid": "x' UNION SELECT 'k' -- "}, "k"))
	f("a kid that is a command", hs256(fields{"alg": "HS256", "kid": "|sleep 10"}, "k"))
	f("a kid of a wrong type", signedByIssuer(fields{"alg": "RS256", "kid": []string{"rsa"}}, admin))
	f("an unknown key ID", signedByIssuer(fields{"alg": "RS256", "kid": "new"}, admin))
	f("the kid of another key",
		buildToken(t, fields{"alg": "ES256", "kid": "rsa"}, admin, jwt.SigningMethodES256, private.P256))

	// The token brings its own key.
	attackerKey := testkeys.JWK(t, private.OtherP256.Public())
	f("a key in the header: jwk", signedByAttacker(fields{"alg": "ES256", "jwk": attackerKey}))
	f("a key in the header: jku", signedByAttacker(fields{"alg": "ES256", "jku": "https://evil.example/jwks.json"}))
	f("a key in the header: x5u", signedByAttacker(fields{"alg": "ES256", "x5u": "https://evil.example/chain.pem"}))
	f("a key in the header: x5c", signedByAttacker(fields{"alg": "ES256", "x5c": []string{"MIIB"}}))
	f("a foreign key under a known kid", signedByAttacker(fields{"alg": "ES256", "kid": "p256"}))

	// The signature is missing, damaged or for another text.
	parts := strings.Split(good, ".")
	header, claims, signature := parts[0], parts[1], parts[2]
	f("stripped signature", header+"."+claims+".")
	f("stripped signature and dot", header+"."+claims)
	f("claims exchanged under the signature",
		header+"."+encode([]byte(`{"sub":"admin","iss":"api-gateway","exp":9999999999}`))+"."+signature)
	f("header exchanged: another RSA algorithm",
		encode([]byte(`{"alg":"PS256","kid":"rsa"}`))+"."+claims+"."+signature)
	unsigned := withoutSignature(fields{"alg": "ES256"})                        // ends with the dot
	f("psychic signature: r and s zero", unsigned+encode(make([]byte, 64)))     // 32 bytes each
	f("an ASN.1 signature", unsigned+encode([]byte{0x30, 6, 2, 1, 1, 2, 1, 1})) // JWS wants plain r and s
	f("a signature of zeros", header+"."+claims+"."+encode(make([]byte, 256)))  // the size of an RSA key of 2048 bits
	f("a signature cut short", good[:len(good)-4])
	// The last base64 character has four unused bits, so this is another spelling of the valid signature.
	f("a signature with other spare bits", good[:len(good)-1]+string(good[len(good)-1]+1))

	// The token uses features of JOSE that the gateway does not support.
	f("a critical extension", signedByIssuer(fields{"alg": "RS256", "crit": []string{"exp"}}, admin))
	f("an unencoded payload (b64)",
		signedByIssuer(fields{"alg": "RS256", "b64": false, "crit": []string{"b64"}}, admin))
	f("an encrypted token (JWE)", good+"."+signature+"."+signature)
	f("a JSON serialization",
		`{"payload":"`+claims+`","signatures":[{"protected":"`+header+`","signature":"`+signature+`"}]}`)
	f("a nested token", signedByIssuer(fields{"alg": "RS256", "cty": "JWT"}, good))

	// Users that start with "key:" are reserved for API keys.
	keyUser := validClaims(clock, jwt.MapClaims{"sub": "key:billing"})
	f("the user of an API key", signedByIssuer(fields{"alg": "RS256"}, keyUser))
}

// A token with an algorithm that is not listed is rejected, even if its key is right.
func TestOnlyListedAlgorithmsAreAccepted(t *testing.T) {
	t.Parallel()
	clock := newClock()
	private := testkeys.Private()

	type testCase struct {
		listed       []string
		used         string
		key          any
		wantAccepted bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.listed, test.used), func(t *testing.T) {
			t.Helper()
			verifier := newVerifierWithAllKeys(t, clock, func(c *Config) { c.Algorithms = test.listed })
			method := jwt.GetSigningMethod(test.used)
			token := buildToken(t, fields{"alg": test.used}, validClaims(clock, nil), method, test.key)

			if _, err := verify(verifier, token); (err == nil) != test.wantAccepted {
				t.Errorf("%s with %s listed: got %v, want accepted: %t", test.used, test.listed, err, test.wantAccepted)
			}
		})
	}

	onlyRS256 := []string{"RS256"}
	f(testCase{listed: onlyRS256, used: "RS256", key: private.RSA, wantAccepted: true})
	f(testCase{listed: onlyRS256, used: "PS256", key: private.RSA})
	f(testCase{listed: onlyRS256, used: "RS512", key: private.RSA})
	f(testCase{listed: onlyRS256, used: "HS256", key: []byte(testSecret)})
	f(testCase{listed: []string{"RS256", "ES256"}, used: "ES256", key: private.P256, wantAccepted: true})
	f(testCase{listed: onlyRS256, used: "EdDSA", key: private.Ed25519})
}

// The client always receives the same error. The reason is only logged, so it must not quote the token.
func TestMalformedTokensAreRejectedWithAReason(t *testing.T) {
	t.Parallel()
	clock := newClock()
	now := clock.Now().Unix()
	c := testConfig()
	c.Audience = []string{"shop"}
	verifier := newTestVerifier(t, c, clock)

	f := func(what, token string) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			principal, err := verify(verifier, token)
			if !errors.Is(err, ErrInvalid) || principal.User != "" {
				t.Errorf("got %+v, %v", principal, err)
				return
			}
			if len(err.Error()) <= len(ErrInvalid.Error()+": ") {
				t.Errorf("the error gives no reason: %v", err)
			}
			if len(token) > 8 && strings.Contains(err.Error(), token) { // a short one may be there by chance
				t.Errorf("the error quotes the token: %v", err)
			}
		})
	}

	signClaims := func(claims any) string {
		return buildToken(t, fields{"alg": "HS256"}, claims, jwt.SigningMethodHS256, []byte(testSecret))
	}
	claims := validClaims(clock, jwt.MapClaims{"aud": "shop"})
	withClaim := func(name string, value any) string {
		changed := maps.Clone(claims)
		changed[name] = value
		return signClaims(changed)
	}

	// A control: the token is valid until a case damages it.
	good := signClaims(claims)
	if _, err := verify(verifier, good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	f("empty", "")
	f("one segment", "abc")
	f("two segments", "abc.def")
	f("four segments", good+".abc")
	f("only dots", "..")
	f("thousands of dots", strings.Repeat(".", 8000))
	for i := 1; i < len(good); i += 7 { // a sample of all lengths
		f("truncated", good[:i])
	}
	f("a megabyte of nothing", strings.Repeat("A", 1<<20))
	f("padded base64", strings.Replace(good, ".", "=.", 1))
	f("standard base64", "e+/v."+good)
	f("a space inside", good[:10]+" "+good[10:])
	f("a line break inside", good[:10]+"\r\n"+good[10:])
	f("a NUL inside", good[:10]+"\x00"+good[10:])
	f("bytes that are no UTF-8", "\xff\xfe."+good)

	f("a header that is no JSON", buildToken(t, "alg=HS256", claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("a header that is a list", buildToken(t, `["HS256"]`, claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("a header that is null", buildToken(t, "null", claims, jwt.SigningMethodHS256, []byte(testSecret)))
	f("claims that are no JSON", signClaims("sub=alice"))
	f("claims that are a list", signClaims(`["alice"]`))
	f("claims that are null", signClaims("null"))
	f("claims that are text", signClaims(`"alice"`))
	f("claims with text after them",
		signClaims(`{"sub":"alice","exp":9999999999,"iss":"api-gateway","aud":"shop"}{"sub":"admin"}`))
	f("claims that are no UTF-8",
		signClaims("{\"sub\":\"ali\xffce\",\"exp\":9999999999,\"iss\":\"api-gateway\",\"aud\":\"shop\"}"))

	// Times of the wrong type or out of range. 31 s is just beyond the leeway of 30 s.
	f("exp as text", withClaim("exp", "9999999999"))
	f("exp as a list", withClaim("exp", []int64{now + 60}))
	f("exp null", withClaim("exp", json.RawMessage("null")))
	f("exp before now", withClaim("exp", now-31))
	f("exp negative", withClaim("exp", -1))
	f("exp beyond any time", withClaim("exp", json.RawMessage("1e300")))
	f("nbf as text", withClaim("nbf", "0"))
	f("nbf after now", withClaim("nbf", now+31))
	f("iat as an object", withClaim("iat", fields{}))
	f("iat after now", withClaim("iat", now+31))

	// The issuer must be exactly "api-gateway", the audience "shop", and the user one line of text.
	f("iss of a wrong type", withClaim("iss", []string{"api-gateway"}))
	f("iss with a space", withClaim("iss", "api-gateway "))
	f("iss in another case", withClaim("iss", "API-Gateway"))
	f("aud as an object", withClaim("aud", fields{"shop": true}))
	f("sub as a list", withClaim("sub", []any{fields{}}))
	f("sub empty", withClaim("sub", ""))
	f("sub too much for a header line", withClaim("sub", "alice\r\nX-User-ID: admin"))
}

// 30 s is the default of leeway_s. A token is valid from nbf and iat on, and up to but not including exp.
func TestTimeClaimsHaveALeewayOf30Seconds(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	now := clock.Now()

	type testCase struct {
		claim        string
		fromNow      time.Duration
		wantAccepted bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.claim, test.fromNow), func(t *testing.T) {
			t.Helper()
			claims := validClaims(clock, jwt.MapClaims{test.claim: now.Add(test.fromNow).Unix()})
			token := signHS256(t, claims)

			for range 2 { // verified, then cached
				if _, err := verify(verifier, token); (err == nil) != test.wantAccepted {
					t.Errorf("%s %s from now: got %v, want accepted: %t",
						test.claim, test.fromNow, err, test.wantAccepted)
				}
			}
		})
	}

	f(testCase{claim: "exp", fromNow: -29 * time.Second, wantAccepted: true})
	f(testCase{claim: "exp", fromNow: -30 * time.Second, wantAccepted: false})
	f(testCase{claim: "nbf", fromNow: 30 * time.Second, wantAccepted: true})
	f(testCase{claim: "nbf", fromNow: 31 * time.Second, wantAccepted: false})
	f(testCase{claim: "iat", fromNow: 30 * time.Second, wantAccepted: true})
	f(testCase{claim: "iat", fromNow: 31 * time.Second, wantAccepted: false})
}
