package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/client_golang/prometheus"
	promtest "github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A request may have a bearer token, an API key and a cookie, which count in this order.
func TestFirstCredentialDecidesAndIsCounted(t *testing.T) {
	t.Parallel()
	clock := newClock()
	decisions := NewDecisions(prometheus.NewRegistry())
	verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{
		Now:       clock.Now,
		Keys:      newTestKeyring(t, nil),
		Decisions: decisions,
		APIKeys:   []APIKey{{Name: "billing", Hash: hashOf("the-key")}},
	})
	token := signHS256(t, validClaims(clock, nil))

	type testCase struct {
		authorization string
		apiKey        string
		cookie        string
		optional      bool
		wantUser      string
		wantErr       error
	}
	f := func(test testCase) {
		t.Helper()
		credentials := Credentials{
			Authorization: []byte(test.authorization),
			APIKey:        []byte(test.apiKey),
			Cookie:        []byte(test.cookie),
		}
		// Authenticate outside the subtest, for the totals below.
		principal, err := Policy{Verifier: verifier, Optional: test.optional}.Authenticate(credentials)

		name := fmt.Sprintf("%.14s key %.7s cookie %.3s optional %t",
			test.authorization, test.apiKey, test.cookie, test.optional)
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			if !errors.Is(err, test.wantErr) || principal.User != test.wantUser {
				t.Errorf("got %q, %v, want %q, %v", principal.User, err, test.wantUser, test.wantErr)
			}
		})
	}

	// No credentials that the gateway understands.
	f(testCase{wantErr: ErrMissing})
	f(testCase{optional: true})
	f(testCase{authorization: "Basic YTpi", wantErr: ErrMissing})
	f(testCase{authorization: "Basic YTpi", optional: true})

	// Tokens.
	f(testCase{authorization: "Bearer " + token, wantUser: "alice"})
	f(testCase{authorization: "Bearer " + token, optional: true, wantUser: "alice"})
	f(testCase{ // invalid credentials are rejected, even if none are required
		authorization: "Bearer x",
		optional:      true,
		wantErr:       ErrInvalid,
	})

	// API keys.
	f(testCase{apiKey: "the-key", wantUser: "key:billing"})
	f(testCase{apiKey: "the-key", optional: true, wantUser: "key:billing"})
	f(testCase{apiKey: "another", wantErr: ErrInvalid})
	f(testCase{apiKey: "another", optional: true, wantErr: ErrInvalid})
	f(testCase{ // the hash in the configuration file is not a key
		apiKey:  string(hashOf("the-key")),
		wantErr: ErrInvalid,
	})
	f(testCase{ // as clients of OpenAI-compatible APIs send it
		authorization: "Bearer the-key",
		wantUser:      "key:billing",
	})
	// Beside a key as the bearer token, the cookie is ignored. A hash is no key there either, and Basic carries none.
	f(testCase{authorization: "Bearer the-key", apiKey: "the-key", cookie: "x", wantUser: "key:billing"})
	f(testCase{authorization: "Bearer " + string(hashOf("the-key")), wantErr: ErrInvalid})
	f(testCase{authorization: "Basic the-key", wantErr: ErrMissing})

	// Tokens in a cookie. "x" is an invalid one.
	f(testCase{cookie: token, wantUser: "alice"})
	f(testCase{cookie: "x", optional: true, wantErr: ErrInvalid})

	// Only the first credential counts. A second one cannot replace an invalid one.
	f(testCase{authorization: "Bearer " + token, apiKey: "another", cookie: "x", wantUser: "alice"})
	f(testCase{authorization: "Bearer x", apiKey: "the-key", cookie: token, wantErr: ErrInvalid})
	f(testCase{apiKey: "another", cookie: token, wantErr: ErrInvalid})
	// Basic is no credential of the gateway, so here the key is the first.
	f(testCase{authorization: "Basic YTpi", apiKey: "the-key", cookie: "x", wantUser: "key:billing"})

	// The metrics count the cases above. A bearer token that is no JWT counts as an API key, and a request without
	// credentials is not counted if they are optional.
	expectCounted := func(kind credentialKind, outcome result, want float64) {
		t.Helper()
		if got := promtest.ToFloat64(decisions[kind][outcome]); got != want {
			t.Errorf("%s %s: counted %g, want %g", kind, outcome, got, want)
		}
	}
	expectCounted(credentialNone, resultMissing, 3) // nothing at all once, and Basic twice
	expectCounted(bearerToken, resultOK, 3)         // the three cases with "Bearer " + token
	expectCounted(apiKey, resultOK, 5)              // the five cases that want key:billing
	expectCounted(apiKey, resultInvalid, 7)         // "another" 3 times, "Bearer x" twice, and the hash twice
	expectCounted(cookieToken, resultOK, 1)
}

func TestZeroPolicyNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	principal, err := Policy{}.Authenticate(bearer("not checked"))

	if err != nil || principal.User != "" {
		t.Errorf("got the user %q and %v, want neither a user nor an error", principal.User, err)
	}
}

func TestTokenMustHaveTheRequiredScopesAndClaims(t *testing.T) {
	t.Parallel()
	clock := newClock()

	f := func(required Requirement, claims jwt.MapClaims, want error) {
		t.Helper()
		t.Run(testutil.CaseName(required, claims), func(t *testing.T) {
			t.Helper()
			verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{
				Now:          clock.Now,
				Keys:         newTestKeyring(t, nil),
				Requirements: []Requirement{{Scope: "never"}, required},
			})

			token := signHS256(t, validClaims(clock, claims))
			credentials := bearer(token)

			policy := Policy{Verifier: verifier, Require: 2} // the second requirement; "never" must not count

			for range 2 { // verified, then cached
				principal, err := policy.Authenticate(credentials)
				if !errors.Is(err, want) || principal.User != "alice" { // the user is known even without access
					t.Errorf("%+v with %v: got %q, %v, want %v", required, claims, principal.User, err, want)
				}
			}
		})
	}

	// A token must have all required scopes, in the claim scope or scp: as a list, or separated by spaces.
	read := Requirement{Scope: "orders:read"}
	f(read, jwt.MapClaims{"scope": "orders:read"}, nil)
	f(read, jwt.MapClaims{"scope": "a  orders:read b"}, nil)
	f(read, jwt.MapClaims{"scp": []string{"a", "orders:read"}}, nil)
	f(read, jwt.MapClaims{"scp": "orders:read"}, nil)
	f(read, nil, ErrForbidden)
	f(read, jwt.MapClaims{"scope": ""}, ErrForbidden)
	f(read, jwt.MapClaims{"scope": "orders:read2 orders"}, ErrForbidden)
	f(read, jwt.MapClaims{"scope": "ORDERS:READ"}, ErrForbidden)
	f(read, jwt.MapClaims{"scope": "orders:read,admin"}, ErrForbidden)
	f(read, jwt.MapClaims{"scope": []any{map[string]any{"orders:read": true}}}, ErrForbidden)
	f(read, jwt.MapClaims{"scopes": "orders:read"}, ErrForbidden)
	f(Requirement{Scope: "a b"}, jwt.MapClaims{"scope": "b a"}, nil)
	f(Requirement{Scope: "a b"}, jwt.MapClaims{"scope": "b"}, ErrForbidden)

	// A claim must be one of the accepted values, or a list that contains one.
	staff := Requirement{Claims: map[string][]string{"roles": {"admin", "editor"}}}
	f(staff, jwt.MapClaims{"roles": "editor"}, nil)
	f(staff, jwt.MapClaims{"roles": []string{"user", "admin"}}, nil)
	f(staff, jwt.MapClaims{"roles": []string{"user"}}, ErrForbidden)
	f(staff, jwt.MapClaims{"roles": "admin,editor"}, ErrForbidden)

	acme := Requirement{Claims: map[string][]string{"tenant": {"acme"}}}
	f(acme, jwt.MapClaims{"tenant": "acme"}, nil)
	f(acme, jwt.MapClaims{"tenant": []string{"other", "acme"}}, nil)
	f(acme, jwt.MapClaims{"tenant": "acme "}, ErrForbidden)
	f(acme, jwt.MapClaims{"tenant": "Acme"}, ErrForbidden)
	f(acme, jwt.MapClaims{"Tenant": "acme"}, ErrForbidden)
	f(acme, jwt.MapClaims{"tenant": map[string]any{"acme": true}}, ErrForbidden)

	// Numbers and booleans are compared as text. If a scope and a claim are required, a token needs both.
	f(Requirement{Claims: map[string][]string{"level": {"3"}, "vip": {"true"}}},
		jwt.MapClaims{"level": 3, "vip": true}, nil)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}},
		jwt.MapClaims{"scope": "a"}, ErrForbidden)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}},
		jwt.MapClaims{"scope": "a", "tenant": "acme"}, nil)
}

// The scope and the claims of a key count like those of a token: for requirements, for Claim and for forwarded headers.
// Claim(0) is "tenant", the first of Options.Claims.
func TestAPIKeysHaveScopesAndClaims(t *testing.T) {
	c := testConfig()
	c.ForwardClaims = map[string]string{"sub": "X-User-ID", "tenant": "X-Tenant"}
	verifier := mustNewVerifier(t, Issuers{c}, Options{
		Now:    newClock().Now,
		Keys:   newTestKeyring(t, nil),
		Claims: []string{"tenant"},
		APIKeys: []APIKey{
			{Name: "one", Hash: hashOf("key-one"), Scope: "a b", Claims: map[string]string{"tenant": "acme"}},
			{Name: "two", Hash: hashOf("key-two")},
		},
		Requirements: []Requirement{{Scope: "b", Claims: map[string][]string{"tenant": {"acme"}}}},
	})

	policy := Policy{Verifier: verifier, Require: 1} // the first requirement
	principal, err := policy.Authenticate(Credentials{APIKey: []byte("key-one")})
	if err != nil || principal.User != "key:one" || principal.Claim(0) != "acme" {
		t.Errorf("got %+v and %v, want the user key:one of the tenant acme", principal, err)
	}
	wantHeaders := []Header{{"X-User-ID", "key:one"}, {"X-Tenant", "acme"}}
	if got := slices.Collect(principal.Headers()); !slices.Equal(got, wantHeaders) {
		t.Errorf("got the headers %v, want %v", got, wantHeaders)
	}

	if _, err := policy.Authenticate(Credentials{APIKey: []byte("key-two")}); !errors.Is(err, ErrForbidden) {
		t.Errorf("a key without the scope: got %v", err)
	}

	// Checking a key and its requirement allocates nothing.
	credentials := Credentials{APIKey: []byte("key-one")}
	if n := testing.AllocsPerRun(100, func() { _, _ = policy.Authenticate(credentials) }); n > 0 {
		t.Errorf("%g allocations per API key", n)
	}
}

func TestValidateAPIKeys(t *testing.T) {
	t.Parallel()
	// "planted" stands for a real key that somebody has pasted in place of its hash. No error may quote it.
	f := func(keys []APIKey, want string) {
		t.Helper()
		t.Run(testutil.CaseName(keys), func(t *testing.T) {
			t.Helper()
			err := ValidateAPIKeys(keys)
			if err == nil || err.Error() != want {
				t.Fatalf("got  %v\nwant %s", err, want)
			}
			if strings.Contains(err.Error(), "planted") {
				t.Errorf("the error quotes a key: %v", err)
			}
		})
	}

	valid := APIKey{Name: "a", Hash: hashOf("a")}
	withClaim := APIKey{Name: "b", Hash: hashOf("b"), Claims: map[string]string{"tenant": "acme"}}
	// A control: these keys are valid.
	if err := ValidateAPIKeys([]APIKey{valid, withClaim}); err != nil {
		t.Error(err)
	}

	const notAName = "api_keys[0].name: must be 1 to 64 letters, digits and -._, got "
	f([]APIKey{{Hash: hashOf("a")}}, notAName+`""`)
	f([]APIKey{{Name: "a b", Hash: hashOf("a")}}, notAName+`"a b"`)

	const notAHash = "api_keys[1].hash: must be sha256: and 64 hexadecimal digits (printf %s KEY | sha256sum)"
	f([]APIKey{valid, {Name: "b", Hash: "planted-key"}}, notAHash)
	f([]APIKey{valid, {Name: "b", Hash: "sha256:planted"}}, notAHash)
	f([]APIKey{valid, {Name: "b", Hash: hashOf("b") + "00"}}, notAHash)
	f([]APIKey{{Name: "a", Hash: hashOf("")}},
		"api_keys[0].hash: must be the hash of a key, got the hash of an empty string")

	f([]APIKey{valid, {Name: "a", Hash: hashOf("b")}}, `api_keys[1].name: must be unique, got "a" again`)
	f([]APIKey{valid, {Name: "b", Hash: hashOf("a")}}, "api_keys[1].hash: must be unique, got the same key again")

	f([]APIKey{{Name: "a", Hash: hashOf("a"), Claims: map[string]string{"tenant": "a\nb"}}},
		"api_keys[0].claims.tenant: must be plain text, got one that contains control characters")
}

func TestRevokedTokensAreRejected(t *testing.T) {
	t.Parallel()
	clock := newClock()
	revocations := revocation.New(new(replicatedtest.Cluster).Add(clock.Now))
	verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{
		Now:         clock.Now,
		Keys:        newTestKeyring(t, nil),
		Revocations: revocations,
	})

	expect := func(what string, claims jwt.MapClaims, wantErr error) {
		t.Helper()
		token := signHS256(t, validClaims(clock, claims))
		for range 2 { // the second time from the cache
			if _, err := verify(verifier, token); !errors.Is(err, wantErr) {
				t.Errorf("%s: got %v, want %v", what, err, wantErr)
			}
		}
	}

	issued := clock.Now().Add(-time.Minute).Unix()
	expect("before the revocation", jwt.MapClaims{"jti": "lost", "iat": issued}, nil) // and is now cached

	// One token of alice is revoked, and all tokens that bob has got so far.
	for _, revoked := range []revocation.Revocation{{TokenID: "lost"}, {User: "bob"}} {
		if _, _, err := revocations.Revoke(revoked); err != nil {
			t.Fatal(err)
		}
	}

	expect("the revoked token", jwt.MapClaims{"jti": "lost", "iat": issued}, ErrOutdated)
	expect("another token of the same user", jwt.MapClaims{"jti": "kept", "iat": issued}, nil)
	expect("a token without ID", jwt.MapClaims{"iat": issued}, nil)

	// Only bob's tokens from before the revocation end, and one without iat counts as such. The clock stands still, so
	// "now" is the time of the revocation, which is not before it.
	expect("a token of the revoked user", jwt.MapClaims{"sub": "bob", "iat": issued}, ErrOutdated)
	expect("a token of the revoked user without time", jwt.MapClaims{"sub": "bob"}, ErrOutdated)
	expect("a later token of the revoked user", jwt.MapClaims{"sub": "bob", "iat": clock.Now().Unix()}, nil)
}
