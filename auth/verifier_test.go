package auth

import (
	"encoding/base64"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const testSecret = "a secret of more than thirty-two bytes"

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_700_000_000, 0)) }

func testConfig() Config {
	c := DefaultConfig()
	c.Secret = secret.List{testSecret}
	return c
}

// newTestKeyring returns a keyring that fetches keys with answer, if that is not nil.
func newTestKeyring(tb testing.TB, answer roundTrip) *keys.Keyring {
	tb.Helper()
	k := keys.New(keys.Options{
		Client:     &http.Client{Transport: answer},
		Log:        zerolog.Nop(),
		Registerer: prometheus.NewRegistry(),
	})
	tb.Cleanup(k.Close)
	return k
}

// roundTrip is an http.RoundTripper.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// verify authenticates a bearer token.
func verify(v *Verifier, token string) (Principal, error) {
	return Policy{Verifier: v}.Authenticate(Credentials{Authorization: []byte("Bearer " + token)})
}

func newTestVerifier(tb testing.TB, c Config, at *testutil.Clock) *Verifier {
	tb.Helper()
	ring := newTestKeyring(tb, nil)
	v, err := NewVerifier(Issuers{c}, Options{Now: at.Now, Keys: ring})
	if err != nil {
		tb.Fatal(err)
	}
	ring.Retain(v.KeySources())
	return v
}

// sign returns a token with these claims and a signature.
func sign(tb testing.TB, method jwt.SigningMethod, key any, claims jwt.MapClaims) string {
	tb.Helper()
	signed, err := jwt.NewWithClaims(method, claims).SignedString(key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed
}

// claimsAt returns claims that are valid at the time of the clock, with changes.
func claimsAt(at *testutil.Clock, change jwt.MapClaims) jwt.MapClaims {
	claims := jwt.MapClaims{"iss": "api-gateway", "sub": "alice", "exp": at.Now().Add(time.Hour).Unix()}
	for name, value := range change {
		if value == nil {
			delete(claims, name)
			continue
		}
		claims[name] = value
	}
	return claims
}

func TestVerifyScheme(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	token, err := SignToken(Issuers{testConfig()}, "alice", time.Hour, at.Now(), nil)
	if err != nil {
		t.Fatal(err)
	}
	f := func(authorization string, want error) {
		t.Helper()
		t.Run(testutil.CaseName(authorization), func(t *testing.T) {
			t.Helper()
			p, err := Policy{Verifier: v}.Authenticate(Credentials{Authorization: []byte(authorization)})
			if !errors.Is(err, want) {
				t.Errorf("%.20q: got %v, want %v", authorization, err, want)
			}
			if want == nil && p.User != "alice" {
				t.Errorf("%.20q: got user %q", authorization, p.User)
			}
		})
	}
	f("", ErrMissing)
	f("Basic YTpi", ErrMissing)
	f(token, ErrMissing)
	f("Bearertoken", ErrMissing)
	f("Bearer", ErrInvalid)
	f("Bearer ", ErrInvalid)
	f("Bearer x", ErrInvalid)
	f("Bearer "+token, nil)
	f("bearer "+token, nil)
	f("BEARER   "+token+" ", nil)
	f("Bearer "+token+" "+token, ErrInvalid)
	f("Bearer "+token+"=", ErrInvalid)
}

func TestVerifyRejectsInvalidTokens(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(name, token string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			c := testConfig()
			c.Audience = []string{"shop"}
			v := newTestVerifier(t, c, at)
			for range 2 { // the second time the token must not be in the cache
				if p, err := verify(v, token); !errors.Is(err, ErrInvalid) || p.User != "" {
					t.Errorf("got %+v, %v", p, err)
				}
			}
		})
	}
	hs256 := func(change jwt.MapClaims) string {
		change = claimsAt(at, change)
		if _, given := change["aud"]; !given {
			change["aud"] = "shop"
		}
		return sign(t, jwt.SigningMethodHS256, []byte(testSecret), change)
	}

	good := hs256(nil)
	if _, err := verify(newTestVerifier(t, testConfig(), at), good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	f("wrong secret",
		sign(t, jwt.SigningMethodHS256, []byte("another secret"), claimsAt(at, jwt.MapClaims{"aud": "shop"})))
	f("empty secret", sign(t, jwt.SigningMethodHS256, []byte(""), claimsAt(at, jwt.MapClaims{"aud": "shop"})))
	f("HS512", sign(t, jwt.SigningMethodHS512, []byte(testSecret), claimsAt(at, jwt.MapClaims{"aud": "shop"})))
	f("alg none",
		sign(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, claimsAt(at, jwt.MapClaims{"aud": "shop"})))
	f("no signature", good[:strings.LastIndexByte(good, '.')+1])
	f("truncated header", good[1:])
	f("longer signature", good+"A")
	f("empty parts", "..")

	f("expired", hs256(jwt.MapClaims{"exp": at.Now().Add(-time.Minute).Unix()}))
	f("no exp", hs256(jwt.MapClaims{"exp": nil}))
	f("exp is text", hs256(jwt.MapClaims{"exp": "tomorrow"}))
	f("exp is zero", hs256(jwt.MapClaims{"exp": 0}))
	f("not yet valid", hs256(jwt.MapClaims{"nbf": at.Now().Add(time.Minute).Unix()}))
	f("wrong iss", hs256(jwt.MapClaims{"iss": "somebody"}))
	f("no iss", hs256(jwt.MapClaims{"iss": nil}))
	f("iss is a list", hs256(jwt.MapClaims{"iss": []string{"api-gateway"}}))
	f("wrong aud", hs256(jwt.MapClaims{"aud": "bank"}))
	f("empty aud", hs256(jwt.MapClaims{"aud": []string{}}))
	f("no sub", hs256(jwt.MapClaims{"sub": nil}))
	f("empty sub", hs256(jwt.MapClaims{"sub": ""}))
	f("sub is an object", hs256(jwt.MapClaims{"sub": map[string]string{"id": "alice"}}))
	f("sub with CRLF", hs256(jwt.MapClaims{"sub": "alice\r\nX-Admin: 1"}))
	f("sub with NUL", hs256(jwt.MapClaims{"sub": "alice\x00"}))
	f("sub with NEL", hs256(jwt.MapClaims{"sub": "alice\u0085"}))
	f("sub with a leading space", hs256(jwt.MapClaims{"sub": " alice"}))

	critical := jwt.NewWithClaims(jwt.SigningMethodHS256, claimsAt(at, jwt.MapClaims{"aud": "shop"}))
	critical.Header["crit"] = []string{"exp"}
	signed, err := critical.SignedString([]byte(testSecret))
	if err != nil {
		t.Fatal(err)
	}
	f("critical header", signed)
}

// Only the header size limit bounds a token. Microsoft Entra ID includes up to 200 groups, and other providers more.
func TestTokenWithManyGroups(t *testing.T) {
	t.Parallel()
	at := newClock()
	groups := slices.Repeat([]string{"5b1a2c3d-0000-4000-8000-0123456789ab"}, 1000)
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{"groups": groups}))
	if p, err := verify(newTestVerifier(t, testConfig(), at), token); err != nil || p.User != "alice" {
		t.Errorf("a token of %d bytes: got %q, %v", len(token), p.User, err)
	}
}

func TestVerifyAudience(t *testing.T) {
	t.Parallel()
	at := newClock()

	type testCase struct {
		configured   string // the accepted audiences, separated by spaces
		aud          any    // the claim; nil leaves it out
		wantAccepted bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.configured, tc.aud), func(t *testing.T) {
			t.Helper()
			c := testConfig()
			c.Audience = slices.Collect(strings.FieldsSeq(tc.configured))
			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{"aud": tc.aud}))
			if _, err := verify(newTestVerifier(t, c, at), token); (err == nil) != tc.wantAccepted {
				t.Errorf("configured %q, token %v: got %v", tc.configured, tc.aud, err)
			}
		})
	}

	f(testCase{wantAccepted: true}) // no audience, neither configured nor in the token
	f(testCase{aud: "bank", wantAccepted: true})
	f(testCase{configured: "shop", aud: "shop", wantAccepted: true})
	f(testCase{configured: "shop", aud: []string{"bank", "shop"}, wantAccepted: true})
	f(testCase{configured: "web mobile", aud: "mobile", wantAccepted: true})
	f(testCase{configured: "web mobile", aud: []string{"bank", "web"}, wantAccepted: true})
	f(testCase{configured: "web mobile", aud: "bank"})
	f(testCase{configured: "web mobile"})
	f(testCase{configured: "shop"})
	f(testCase{configured: "shop", aud: []string{"bank"}})
}

func TestVerifyWithoutSecret(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, DefaultConfig(), at)
	token := sign(t, jwt.SigningMethodHS256, []byte(""), claimsAt(at, nil))
	if _, err := verify(v, token); !errors.Is(err, ErrInvalid) {
		t.Errorf("a token signed with the empty key: got %v", err)
	}
}

func TestVerifyErrorsHideSecretAndToken(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	token := sign(t, jwt.SigningMethodHS256, []byte("x"), claimsAt(at, nil))
	_, err := verify(v, token)
	if err == nil || strings.Contains(err.Error(), testSecret) || strings.Contains(err.Error(), token) {
		t.Errorf("got %v", err)
	}
}

func TestCacheRechecksTime(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	start := at.Now()
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{
		"nbf": start.Unix(),
		"exp": start.Add(time.Minute).Unix(),
	}))

	type testCase struct {
		after        time.Duration // since the token became valid
		wantAccepted bool
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.after), func(t *testing.T) {
			t.Helper()
			at.Set(start.Add(tc.after))
			if _, err := verify(v, token); (err == nil) != tc.wantAccepted {
				t.Errorf("after %s: got %v", tc.after, err)
			}
		})
	}

	f(testCase{after: 0, wantAccepted: true})
	f(testCase{after: 89 * time.Second, wantAccepted: true}) // leeway of 30 s
	f(testCase{after: 90 * time.Second})
	f(testCase{after: -30 * time.Second, wantAccepted: true})
	f(testCase{after: -31 * time.Second})
	f(testCase{after: 0, wantAccepted: true})
}

// An expired token with a valid signature does not count as a failed attempt. Its signature is verified only once.
func TestExpiredTokensAreOutdated(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)

	type testCase struct {
		secret       string // signs the token
		wantOutdated bool
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			claims := claimsAt(at, jwt.MapClaims{"exp": at.Now().Add(-time.Minute).Unix()})
			token := sign(t, jwt.SigningMethodHS256, []byte(tc.secret), claims)
			shown := Credentials{Authorization: []byte("Bearer " + token)}

			for _, known := range []bool{false, tc.wantOutdated} {
				if got := (Policy{Verifier: v}).IsKnown(shown); got != known {
					t.Errorf("known is %t, want %t", got, known)
				}
				_, err := Policy{Verifier: v}.Authenticate(shown)
				if !errors.Is(err, ErrInvalid) || errors.Is(err, ErrOutdated) != tc.wantOutdated {
					t.Errorf("got %v, want outdated: %t", err, tc.wantOutdated)
				}
			}

			now := at.Now()
			at.Set(now.Add(-2 * time.Minute)) // the clock was wrong
			p, err := Policy{Verifier: v}.Authenticate(shown)
			if (err == nil) != tc.wantOutdated || (p.User == "alice") != tc.wantOutdated {
				t.Errorf("%s, before it expires: got %q, %v", what, p.User, err)
			}
			at.Set(now)
		})
	}

	f("expired", testCase{secret: testSecret, wantOutdated: true})
	f("expired, with a wrong signature", testCase{secret: "another secret of more than 32 bytes"})
}

func TestVerifyCopiesItsInput(t *testing.T) {
	t.Parallel()
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, nil))
	buffer := []byte("Bearer " + token)
	p, err := Policy{Verifier: v}.Authenticate(Credentials{Authorization: buffer})
	if err != nil {
		t.Fatal(err)
	}
	clear(buffer) // like a server that reuses the buffer of a request
	if p.User != "alice" || p.Headers[0].Value != "alice" {
		t.Errorf("the principal changed with the buffer: %+v", p)
	}
	if _, err := v.cache.get(tokenKey([]byte(token)), v.tokenVersion(), at.Now()); err != nil {
		t.Error("the cached token changed with the buffer")
	}
}

func TestClaimHeaders(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		claims map[string]string
		want   []string
	}{
		"default repeated": {
			claims: map[string]string{"sub": "X-User-ID", "role": "X-Role"},
			want:   []string{"X-Role", "X-User-ID"},
		},
		"default forgotten": {
			claims: map[string]string{"role": "X-Role"},
			want:   []string{"X-Role", "X-User-ID"},
		},
		"another header": {claims: map[string]string{"sub": "X-Name"}, want: []string{"X-Name"}},
		"turned off":     {claims: map[string]string{}, want: nil},
	} {
		t.Run(name, func(t *testing.T) {
			if diff := cmp.Diff(c.want, Issuers{{ForwardClaims: c.claims}}.ClaimHeaders()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestNewVerifierRejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	if _, err := NewVerifier(Issuers{{}}, Options{Now: time.Now, Keys: newTestKeyring(t, nil)}); err == nil {
		t.Error("an empty configuration was accepted")
	}
}

func TestSignToken(t *testing.T) {
	t.Parallel()
	at := newClock()
	c := testConfig()
	c.Audience = []string{"shop", "app"}
	c.UserClaim = "uid"
	token, err := SignToken(Issuers{c}, "alice", time.Minute, at.Now(), nil)
	if err != nil {
		t.Fatal(err)
	}
	if p, err := verify(newTestVerifier(t, c, at), token); err != nil || p.User != "alice" {
		t.Errorf("got %+v, %v", p, err)
	}
	for name, bad := range map[string]func() (string, error){
		"no secret": func() (string, error) {
			return SignToken(Issuers{DefaultConfig()}, "alice", time.Minute, at.Now(), nil)
		},
		"no user":     func() (string, error) { return SignToken(Issuers{c}, "", time.Minute, at.Now(), nil) },
		"no lifetime": func() (string, error) { return SignToken(Issuers{c}, "alice", 0, at.Now(), nil) },
	} {
		t.Run(name, func(t *testing.T) {
			if token, err := bad(); err == nil {
				t.Errorf("signed %q", token)
			}
		})
	}
}

func FuzzVerify(f *testing.F) {
	at := newClock()
	v := newTestVerifier(f, testConfig(), at)
	good := sign(f, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, nil))
	if _, err := verify(v, good); err != nil {
		f.Fatal(err)
	}
	none := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))
	f.Add("Bearer " + none + ".e30.")
	f.Add("Bearer " + sign(f, jwt.SigningMethodHS256, []byte("foreign"), claimsAt(at, nil)))
	f.Add("bearer \x00")
	f.Add("Bearer " + good + "x")
	f.Fuzz(func(t *testing.T, authorization string) {
		p, err := Policy{Verifier: v}.Authenticate(Credentials{Authorization: []byte(authorization)})
		token, _ := cutBearer([]byte(authorization))
		if err == nil && string(token) != good {
			t.Fatalf("%q was accepted for %q", authorization, p.User)
		}
	})
}

func TestCachedTokenDoesNotAllocate(t *testing.T) {
	at := newClock()
	v := newTestVerifier(t, testConfig(), at)
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, nil))
	shown := Credentials{Authorization: []byte("Bearer " + token)}

	if n := testing.AllocsPerRun(100, func() { _, _ = Policy{Verifier: v}.Authenticate(shown) }); n > 0 {
		t.Errorf("%g allocations per remembered token", n)
	}
}
