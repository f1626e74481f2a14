package auth

import (
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Other schemes count as no credentials (ErrMissing). Whatever follows "Bearer" must be a valid token.
func TestOnlyTheBearerSchemeCarriesAToken(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	token, err := SignToken(Issuers{testConfig()}, "alice", time.Hour, clock.Now(), nil)
	if err != nil {
		t.Fatal(err)
	}

	f := func(authorization string, want error) {
		t.Helper()
		t.Run(testutil.CaseName(authorization), func(t *testing.T) {
			t.Helper()
			principal, err := Policy{Verifier: verifier}.Authenticate(Credentials{Authorization: []byte(authorization)})
			if !errors.Is(err, want) {
				t.Errorf("%.20q: got %v, want %v", authorization, err, want)
			}
			if want == nil && principal.User != "alice" {
				t.Errorf("%.20q: got user %q", authorization, principal.User)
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
	clock := newClock()
	f := func(name, token string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			c := testConfig()
			c.Audience = []string{"shop"}
			verifier := newTestVerifier(t, c, clock)
			for range 2 { // twice: the first attempt must not leave the token in the cache as valid
				if principal, err := verify(verifier, token); !errors.Is(err, ErrInvalid) || principal.User != "" {
					t.Errorf("got %+v and %v, want no user and ErrInvalid", principal, err)
				}
			}
		})
	}

	// tokenWith returns a token for the audience "shop" that is valid except for the change.
	tokenWith := func(change jwt.MapClaims) string {
		claims := validClaims(clock, change)
		if _, given := claims["aud"]; !given {
			claims["aud"] = "shop"
		}
		return signHS256(t, claims)
	}

	// A control: without a change, the token has a valid signature, issuer, user and expiry.
	good := tokenWith(nil)
	if _, err := verify(newTestVerifier(t, testConfig(), clock), good); err != nil {
		t.Fatalf("the valid token is rejected: %v", err)
	}

	goodClaims := validClaims(clock, jwt.MapClaims{"aud": "shop"})
	f("wrong secret", sign(t, jwt.SigningMethodHS256, []byte("another secret"), goodClaims))
	f("empty secret", sign(t, jwt.SigningMethodHS256, []byte(""), goodClaims))
	f("HS512", sign(t, jwt.SigningMethodHS512, []byte(testSecret), goodClaims)) // only HS256 is allowed
	f("alg none", sign(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, goodClaims))
	f("no signature", good[:strings.LastIndexByte(good, '.')+1])
	f("truncated header", good[1:])
	f("longer signature", good+"A")
	f("empty parts", "..")

	// A minute is more than the leeway of 30 s.
	f("expired", tokenWith(jwt.MapClaims{"exp": clock.Now().Add(-time.Minute).Unix()}))
	f("no exp", tokenWith(jwt.MapClaims{"exp": nil}))
	f("exp is text", tokenWith(jwt.MapClaims{"exp": "tomorrow"}))
	f("exp is zero", tokenWith(jwt.MapClaims{"exp": 0}))
	f("not yet valid", tokenWith(jwt.MapClaims{"nbf": clock.Now().Add(time.Minute).Unix()}))
	f("wrong iss", tokenWith(jwt.MapClaims{"iss": "somebody"}))
	f("no iss", tokenWith(jwt.MapClaims{"iss": nil}))
	f("iss is a list", tokenWith(jwt.MapClaims{"iss": []string{"api-gateway"}}))
	f("wrong aud", tokenWith(jwt.MapClaims{"aud": "bank"}))
	f("empty aud", tokenWith(jwt.MapClaims{"aud": []string{}}))
	f("no sub", tokenWith(jwt.MapClaims{"sub": nil}))
	f("empty sub", tokenWith(jwt.MapClaims{"sub": ""}))
	f("sub is an object", tokenWith(jwt.MapClaims{"sub": map[string]string{"id": "alice"}}))
	f("sub with CRLF", tokenWith(jwt.MapClaims{"sub": "alice\r\nX-Admin: 1"}))
	f("sub with NUL", tokenWith(jwt.MapClaims{"sub": "alice\x00"}))
	f("sub with NEL", tokenWith(jwt.MapClaims{"sub": "alice\u0085"}))
	f("sub with a leading space", tokenWith(jwt.MapClaims{"sub": " alice"}))

	// "crit" lists extensions that a verifier must understand, and the gateway supports none.
	critical := jwt.NewWithClaims(jwt.SigningMethodHS256, goodClaims)
	critical.Header["crit"] = []string{"exp"}
	signed, err := critical.SignedString([]byte(testSecret))
	if err != nil {
		t.Fatal(err)
	}
	f("critical header", signed)
}

// The verifier limits neither the size of a token nor the number of its claims. Microsoft Entra ID includes up to 200
// groups, and other providers more.
func TestTokenWithManyGroupsIsAccepted(t *testing.T) {
	t.Parallel()
	clock := newClock()
	groups := slices.Repeat([]string{"5b1a2c3d-0000-4000-8000-0123456789ab"}, 1000) // far more than that
	token := signHS256(t, validClaims(clock, jwt.MapClaims{"groups": groups}))

	principal, err := verify(newTestVerifier(t, testConfig(), clock), token)

	if err != nil || principal.User != "alice" {
		t.Errorf("a token of %d bytes: got %q, %v", len(token), principal.User, err)
	}
}

func TestTokenMustNameOneOfTheConfiguredAudiences(t *testing.T) {
	t.Parallel()
	clock := newClock()

	tests := []struct {
		configured []string
		aud        any // the claim; nil leaves it out
		wantErr    error
	}{
		// Without configured audiences, the claim is not checked.
		{aud: nil},
		{aud: "bank"},

		{configured: []string{"shop"}, aud: "shop"},
		{configured: []string{"shop"}, aud: []string{"bank", "shop"}},
		{configured: []string{"shop"}, aud: []string{"bank"}, wantErr: ErrInvalid},
		{configured: []string{"shop"}, aud: nil, wantErr: ErrInvalid},

		{configured: []string{"web", "mobile"}, aud: "mobile"},
		{configured: []string{"web", "mobile"}, aud: []string{"bank", "web"}},
		{configured: []string{"web", "mobile"}, aud: "bank", wantErr: ErrInvalid},
		{configured: []string{"web", "mobile"}, aud: nil, wantErr: ErrInvalid},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.configured, test.aud), func(t *testing.T) {
			c := testConfig()
			c.Audience = test.configured
			token := signHS256(t, validClaims(clock, jwt.MapClaims{"aud": test.aud}))

			if _, err := verify(newTestVerifier(t, c, clock), token); !errors.Is(err, test.wantErr) {
				t.Errorf("configured %q, token for %v: got %v, want %v", test.configured, test.aud, err, test.wantErr)
			}
		})
	}
}

func TestMissingSecretIsNotAnEmptySecret(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, DefaultConfig(), clock) // allows HS256, but has no secret
	token := sign(t, jwt.SigningMethodHS256, []byte(""), validClaims(clock, nil))

	if _, err := verify(verifier, token); !errors.Is(err, ErrInvalid) {
		t.Errorf("a token signed with the empty key: got %v", err)
	}
}

func TestVerifyErrorsHideSecretAndToken(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	token := sign(t, jwt.SigningMethodHS256, []byte("a wrong secret"), validClaims(clock, nil))

	_, err := verify(verifier, token)

	if err == nil || strings.Contains(err.Error(), testSecret) || strings.Contains(err.Error(), token) {
		t.Errorf("got %v, want an error without the secret and the token", err)
	}
}

// A cached token is valid from nbf until exp, each with a leeway of 30 s, wherever the clock moves.
func TestCacheRechecksTime(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	start := clock.Now()
	token := signHS256(t, validClaims(clock, jwt.MapClaims{
		"nbf": start.Unix(),
		"exp": start.Add(time.Minute).Unix(),
	}))

	type testCase struct {
		after        time.Duration // since the token became valid
		wantAccepted bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.after), func(t *testing.T) {
			t.Helper()
			clock.Set(start.Add(test.after))
			if _, err := verify(verifier, token); (err == nil) != test.wantAccepted {
				t.Errorf("after %s: got %v, want accepted: %t", test.after, err, test.wantAccepted)
			}
		})
	}

	f(testCase{after: 0, wantAccepted: true})                // this caches the token
	f(testCase{after: 89 * time.Second, wantAccepted: true}) // a lifetime of 60 s, and the leeway
	f(testCase{after: 90 * time.Second, wantAccepted: false})

	// The clock goes back to the edge of the leeway before nbf, and beyond it. The refusals leave no trace.
	f(testCase{after: -30 * time.Second, wantAccepted: true})
	f(testCase{after: -31 * time.Second, wantAccepted: false})
	f(testCase{after: 0, wantAccepted: true})
}

// An expired token with a valid signature gets ErrOutdated, which does not count as a failed attempt. It is cached, so
// that its signature is verified only once. A forged one is neither outdated nor cached.
func TestExpiredTokensAreOutdated(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name   string
		secret string // signs the token

		wantOutdated   bool
		wantCached     bool
		wantUserBefore string // before the token expires; empty if it is rejected then too
	}{
		{name: "a valid signature", secret: testSecret, wantOutdated: true, wantCached: true, wantUserBefore: "alice"},
		{name: "a wrong signature", secret: "another secret of more than 32 bytes"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			clock := newClock()
			policy := Policy{Verifier: newTestVerifier(t, testConfig(), clock)}
			// The token expired a minute ago, which is more than the leeway of 30 s.
			claims := validClaims(clock, jwt.MapClaims{"exp": clock.Now().Add(-time.Minute).Unix()})
			expired := bearer(sign(t, jwt.SigningMethodHS256, []byte(test.secret), claims))
			if policy.IsKnown(expired) {
				t.Error("the token is cached before its first use")
			}

			// Twice: the answer from the cache must be the same.
			for range 2 {
				_, err := policy.Authenticate(expired)
				if !errors.Is(err, ErrInvalid) || errors.Is(err, ErrOutdated) != test.wantOutdated {
					t.Errorf("got %v, want ErrInvalid, and ErrOutdated: %t", err, test.wantOutdated)
				}
				if got := policy.IsKnown(expired); got != test.wantCached {
					t.Errorf("the token is cached: got %t, want %t", got, test.wantCached)
				}
			}

			// The clock was wrong, and is set back to a minute before the expiry.
			clock.Advance(-2 * time.Minute)
			principal, err := policy.Authenticate(expired)
			if principal.User != test.wantUserBefore || (err == nil) != (test.wantUserBefore != "") {
				t.Errorf("before it expires: got the user %q and %v, want %q", principal.User, err, test.wantUserBefore)
			}
		})
	}
}

func TestVerifyCopiesItsInput(t *testing.T) {
	t.Parallel()
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	token := signHS256(t, validClaims(clock, nil))

	buffer := []byte("Bearer " + token)
	principal, err := Policy{Verifier: verifier}.Authenticate(Credentials{Authorization: buffer})
	if err != nil {
		t.Fatal(err)
	}

	clear(buffer) // like a server that reuses the buffer of a request

	if principal.User != "alice" || slices.Collect(principal.Headers())[0].Value != "alice" {
		t.Errorf("the principal changed with the buffer: %+v", principal)
	}

	// The cache still finds the token, so its key does not point into the buffer either.
	if _, err := verifier.cache.get(tokenKey([]byte(token)), verifier.tokenVersion(), clock.Now()); err != nil {
		t.Error("the cached token changed with the buffer")
	}
}

// ClaimHeaders lists the headers that are removed from the requests of clients, so that nobody can forge them.
func TestClaimHeaders(t *testing.T) {
	t.Parallel()
	f := func(name string, forwardClaims map[string]string, want []string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			got := Issuers{{ForwardClaims: forwardClaims}}.ClaimHeaders()
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%v: headers differ (-want +got):\n%s", forwardClaims, diff)
			}
		})
	}

	f("X-User-ID is listed once",
		map[string]string{"sub": "X-User-ID", "role": "X-Role"}, []string{"X-Role", "X-User-ID"})
	f("X-User-ID stays protected if sub is left out",
		map[string]string{"role": "X-Role"}, []string{"X-Role", "X-User-ID"})
	f("another header for sub replaces X-User-ID", map[string]string{"sub": "X-Name"}, []string{"X-Name"})
	f("no claims are forwarded", map[string]string{}, nil)
}

func TestNewVerifierRejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	if _, err := NewVerifier(Issuers{{}}, Options{Now: time.Now, Keys: newTestKeyring(t, nil)}); err == nil {
		t.Error("an empty configuration was accepted")
	}
}

// SignToken must set the audience and the user claim that the issuer's own settings require.
func TestSignedTokenFitsItsIssuer(t *testing.T) {
	t.Parallel()
	clock := newClock()
	c := testConfig()
	c.Audience = []string{"shop", "app"}
	c.UserClaim = "uid"

	token, err := SignToken(Issuers{c}, "alice", time.Minute, clock.Now(), nil)
	if err != nil {
		t.Fatal(err)
	}

	if principal, err := verify(newTestVerifier(t, c, clock), token); err != nil || principal.User != "alice" {
		t.Errorf("got %+v and %v, want alice", principal, err)
	}
}

func TestSignTokenNeedsSecretUserAndLifetime(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		issuer   Config
		user     string
		lifetime time.Duration
	}{
		{name: "no secret", issuer: DefaultConfig(), user: "alice", lifetime: time.Minute},
		{name: "no user", issuer: testConfig(), lifetime: time.Minute},
		{name: "no lifetime", issuer: testConfig(), user: "alice"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			token, err := SignToken(Issuers{test.issuer}, test.user, test.lifetime, newClock().Now(), nil)
			if err == nil {
				t.Errorf("got the token %q, want an error", token)
			}
		})
	}
}

// No Authorization header is accepted except one with the good token, whose signature the fuzzer cannot guess.
func FuzzVerify(f *testing.F) {
	clock := newClock()
	verifier := newTestVerifier(f, testConfig(), clock)
	good := signHS256(f, validClaims(clock, nil))
	// This caches the good token, so the fuzzer also looks for false hits in the cache.
	if _, err := verify(verifier, good); err != nil {
		f.Fatal(err)
	}

	none := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))
	// The seeds: no algorithm and empty claims, a foreign secret, a NUL, and the good token with a suffix.
	f.Add("Bearer " + none + ".e30.")
	f.Add("Bearer " + sign(f, jwt.SigningMethodHS256, []byte("foreign"), validClaims(clock, nil)))
	f.Add("bearer \x00")
	f.Add("Bearer " + good + "x")

	f.Fuzz(func(t *testing.T, authorization string) {
		principal, err := Policy{Verifier: verifier}.Authenticate(Credentials{Authorization: []byte(authorization)})
		token, _ := cutBearer([]byte(authorization))
		if err == nil && string(token) != good {
			t.Fatalf("%q was accepted for %q", authorization, principal.User)
		}
	})
}

func TestCachedTokenDoesNotAllocate(t *testing.T) {
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)
	token := signHS256(t, validClaims(clock, nil))
	credentials := bearer(token)

	// AllocsPerRun first makes one call that it does not count. That call verifies the token and caches it.
	allocations := testing.AllocsPerRun(100, func() {
		principal, err := Policy{Verifier: verifier}.Authenticate(credentials)
		if err != nil || principal.User != "alice" {
			t.Fatalf("got the user %q and the error %v, want alice", principal.User, err)
		}
	})

	if allocations > 0 {
		t.Errorf("got %g allocations per cached token, want 0", allocations)
	}
}
