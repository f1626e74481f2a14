package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/golang-jwt/jwt/v5"
	promtest "github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func hashOf(key string) secret.String {
	sum := sha256.Sum256([]byte(key))
	return secret.String("sha256:" + hex.EncodeToString(sum[:]))
}

func TestCredentials(t *testing.T) {
	t.Parallel()
	at := newClock()
	decisions := NewDecisions(prometheus.NewRegistry())
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:       at.Now,
		Keys:      newTestKeyring(t, nil),
		Decisions: decisions,
		APIKeys:   []APIKey{{Name: "billing", Hash: hashOf("the-key")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	good := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, nil))

	type testCase struct {
		authorization string
		apiKey        string
		cookie        string
		optional      bool
		wantUser      string
		wantErr       error
	}
	f := func(tc testCase) {
		t.Helper()
		shown := Credentials{
			Authorization: []byte(tc.authorization),
			APIKey:        []byte(tc.apiKey),
			Cookie:        []byte(tc.cookie),
		}
		// Authenticate outside the subtest, for the totals below.
		p, err := Policy{Verifier: v, Optional: tc.optional}.Authenticate(shown)

		name := fmt.Sprintf("%.14s key %.7s cookie %.3s optional %t",
			tc.authorization, tc.apiKey, tc.cookie, tc.optional)
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			if !errors.Is(err, tc.wantErr) || p.User != tc.wantUser {
				t.Errorf("got %q, %v, want %q, %v", p.User, err, tc.wantUser, tc.wantErr)
			}
		})
	}

	f(testCase{wantErr: ErrMissing})
	f(testCase{optional: true})
	f(testCase{authorization: "Basic YTpi", wantErr: ErrMissing})
	f(testCase{authorization: "Basic YTpi", optional: true})
	f(testCase{authorization: "Bearer " + good, wantUser: "alice"})
	f(testCase{authorization: "Bearer " + good, optional: true, wantUser: "alice"})
	f(testCase{ // invalid credentials are rejected, even if none are required
		authorization: "Bearer x",
		optional:      true,
		wantErr:       ErrInvalid,
	})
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
	f(testCase{authorization: "Bearer the-key", apiKey: "the-key", cookie: "x", wantUser: "key:billing"})
	f(testCase{authorization: "Bearer " + string(hashOf("the-key")), wantErr: ErrInvalid})
	f(testCase{authorization: "Basic the-key", wantErr: ErrMissing})
	f(testCase{cookie: good, wantUser: "alice"})
	f(testCase{cookie: "x", optional: true, wantErr: ErrInvalid})

	// Only the first credential counts. A second one cannot replace an invalid one.
	f(testCase{authorization: "Bearer " + good, apiKey: "another", cookie: "x", wantUser: "alice"})
	f(testCase{authorization: "Bearer x", apiKey: "the-key", cookie: good, wantErr: ErrInvalid})
	f(testCase{apiKey: "another", cookie: good, wantErr: ErrInvalid})
	f(testCase{authorization: "Basic YTpi", apiKey: "the-key", cookie: "x", wantUser: "key:billing"})

	count := func(kind credentialKind, r result, want float64) {
		t.Helper()
		if got := promtest.ToFloat64(decisions[kind][r]); got != want {
			t.Errorf("%s %s: counted %g, want %g", kind, r, got, want)
		}
	}
	count(credentialNone, resultMissing, 3)
	count(bearerToken, resultOK, 3)
	count(apiKey, resultOK, 5)
	count(apiKey, resultInvalid, 7)
	count(cookieToken, resultOK, 1)
}

func TestZeroPolicyNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	if p, err := (Policy{}).Authenticate(Credentials{Authorization: []byte("Bearer x")}); err != nil || p.User != "" {
		t.Errorf("got %q, %v", p.User, err)
	}
}

func TestRequirements(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(r Requirement, claims jwt.MapClaims, want error) {
		t.Helper()
		t.Run(testutil.CaseName(r, claims), func(t *testing.T) {
			t.Helper()
			v, err := NewVerifier(Issuers{testConfig()}, Options{
				Now:          at.Now,
				Keys:         newTestKeyring(t, nil),
				Requirements: []Requirement{{Scope: "never"}, r},
			})
			if err != nil {
				t.Fatal(err)
			}

			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, claims))
			shown := Credentials{Authorization: []byte("Bearer " + token)}
			for range 2 {
				p, err := Policy{Verifier: v, Require: 2}.Authenticate(shown)
				if !errors.Is(err, want) || p.User != "alice" {
					t.Errorf("%+v with %v: got %q, %v, want %v", r, claims, p.User, err, want)
				}
			}
		})
	}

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

	f(Requirement{Claims: map[string][]string{"level": {"3"}, "vip": {"true"}}},
		jwt.MapClaims{"level": 3, "vip": true}, nil)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}},
		jwt.MapClaims{"scope": "a"}, ErrForbidden)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}},
		jwt.MapClaims{"scope": "a", "tenant": "acme"}, nil)
}

func TestAPIKeysHaveScopesAndClaims(t *testing.T) {
	c := testConfig()
	c.ForwardClaims = map[string]string{"sub": "X-User-ID", "tenant": "X-Tenant"}
	v, err := NewVerifier(Issuers{c}, Options{
		Now:    newClock().Now,
		Keys:   newTestKeyring(t, nil),
		Claims: []string{"tenant"},
		APIKeys: []APIKey{
			{Name: "one", Hash: hashOf("key-one"), Scope: "a b", Claims: map[string]string{"tenant": "acme"}},
			{Name: "two", Hash: hashOf("key-two")},
		},
		Requirements: []Requirement{{Scope: "b", Claims: map[string][]string{"tenant": {"acme"}}}},
	})
	if err != nil {
		t.Fatal(err)
	}

	policy := Policy{Verifier: v, Require: 1}
	p, err := policy.Authenticate(Credentials{APIKey: []byte("key-one")})
	if err != nil || p.User != "key:one" || p.Claim(0) != "acme" {
		t.Errorf("got %+v, %v", p, err)
	}
	if len(p.Headers) != 2 ||
		p.Headers[0] != (Header{"X-User-ID", "key:one"}) ||
		p.Headers[1] != (Header{"X-Tenant", "acme"}) {
		t.Errorf("headers are %v", p.Headers)
	}

	if _, err := policy.Authenticate(Credentials{APIKey: []byte("key-two")}); !errors.Is(err, ErrForbidden) {
		t.Errorf("a key without the scope: got %v", err)
	}

	shown := Credentials{APIKey: []byte("key-one")}
	if n := testing.AllocsPerRun(100, func() { _, _ = policy.Authenticate(shown) }); n > 0 {
		t.Errorf("%g allocations per API key", n)
	}
}

func TestValidateAPIKeys(t *testing.T) {
	t.Parallel()
	f := func(want string, keys ...APIKey) {
		t.Helper()
		t.Run(testutil.CaseName(keys), func(t *testing.T) {
			t.Helper()
			err := ValidateAPIKeys(keys)
			if err == nil || err.Error() != want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
			if strings.Contains(err.Error(), "planted") {
				t.Errorf("the error quotes a key: %v", err)
			}
		})
	}

	a := APIKey{Name: "a", Hash: hashOf("a")}
	const hash = "hash: must be sha256: and 64 hexadecimal digits (printf %s KEY | sha256sum)"

	b := APIKey{Name: "b", Hash: hashOf("b"), Claims: map[string]string{"tenant": "acme"}}
	if err := ValidateAPIKeys([]APIKey{a, b}); err != nil {
		t.Error(err)
	}

	f("api_keys[0].name: must be 1 to 64 letters, digits and -._, got \"\"", APIKey{Hash: hashOf("a")})
	f("api_keys[0].name: must be 1 to 64 letters, digits and -._, got \"a b\"", APIKey{Name: "a b", Hash: hashOf("a")})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: "planted-key"})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: "sha256:planted"})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: hashOf("b") + "00"})
	f("api_keys[0].hash: must be the hash of a key, got the hash of an empty string",
		APIKey{Name: "a", Hash: hashOf("")})
	f("api_keys[1].name: must be unique, got \"a\" again", a, APIKey{Name: "a", Hash: hashOf("b")})
	f("api_keys[1].hash: must be unique, got the same key again", a, APIKey{Name: "b", Hash: hashOf("a")})
	f("api_keys[0].claims.tenant: must be plain text, got one that contains control characters",
		APIKey{Name: "a", Hash: hashOf("a"), Claims: map[string]string{"tenant": "a\nb"}})
}

func TestRevokedTokensAreRejected(t *testing.T) {
	t.Parallel()
	at := newClock()
	revocations := revocation.New(new(replicatedtest.Cluster).Add(at.Now))
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:         at.Now,
		Keys:        newTestKeyring(t, nil),
		Revocations: revocations,
	})
	if err != nil {
		t.Fatal(err)
	}

	type testCase struct {
		claims       jwt.MapClaims
		wantAccepted bool
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, tc.claims))
			for range 2 { // the second time from the cache
				_, err := verify(v, token)
				if (err == nil) != tc.wantAccepted || (!tc.wantAccepted && !errors.Is(err, ErrOutdated)) {
					t.Errorf("got %v, want accepted: %t", err, tc.wantAccepted)
				}
			}
		})
	}

	issued := at.Now().Add(-time.Minute).Unix()
	f("before", testCase{claims: jwt.MapClaims{"jti": "lost", "iat": issued}, wantAccepted: true})

	revoke := func(r revocation.Revocation) {
		t.Helper()
		if _, _, err := revocations.Revoke(r); err != nil {
			t.Fatal(err)
		}
	}
	revoke(revocation.Revocation{TokenID: "lost"})
	revoke(revocation.Revocation{User: "bob"})

	f("the revoked token", testCase{claims: jwt.MapClaims{"jti": "lost", "iat": issued}})
	f("another token of the same user", testCase{
		claims:       jwt.MapClaims{"jti": "kept", "iat": issued},
		wantAccepted: true,
	})
	f("a token without ID", testCase{claims: jwt.MapClaims{"iat": issued}, wantAccepted: true})
	f("a token of the revoked user", testCase{claims: jwt.MapClaims{"sub": "bob", "iat": issued}})
	f("a token of the revoked user without time", testCase{claims: jwt.MapClaims{"sub": "bob"}})
	f("a later token of the revoked user", testCase{
		claims:       jwt.MapClaims{"sub": "bob", "iat": at.Now().Unix()},
		wantAccepted: true,
	})
}
