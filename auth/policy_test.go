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
		Now: at.Now, Keys: newTestKeyring(t, nil), Decisions: decisions, APIKeys: []APIKey{{Name: "billing", Hash: hashOf("the-key")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	good := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, nil))
	f := func(authorization, apiKey, cookie string, optional bool, user string, want error) {
		t.Helper()
		shown := Credentials{Authorization: []byte(authorization), APIKey: []byte(apiKey), Cookie: []byte(cookie)}
		p, err := Policy{Verifier: v, Optional: optional}.Authenticate(shown) // outside the subtest, for the totals below
		name := fmt.Sprintf("%.14s key %.7s cookie %.3s optional %t", authorization, apiKey, cookie, optional)
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			if !errors.Is(err, want) || p.User != user {
				t.Errorf("got %q, %v, want %q, %v", p.User, err, user, want)
			}
		})
	}
	f("", "", "", false, "", ErrMissing)
	f("", "", "", true, "", nil)
	f("Basic YTpi", "", "", false, "", ErrMissing)
	f("Basic YTpi", "", "", true, "", nil)
	f("Bearer "+good, "", "", false, "alice", nil)
	f("Bearer "+good, "", "", true, "alice", nil)
	f("Bearer x", "", "", true, "", ErrInvalid) // invalid credentials are rejected, even if none are required
	f("", "the-key", "", false, "key:billing", nil)
	f("", "the-key", "", true, "key:billing", nil)
	f("", "another", "", false, "", ErrInvalid)
	f("", "another", "", true, "", ErrInvalid)
	f("", string(hashOf("the-key")), "", false, "", ErrInvalid) // the hash in the configuration file is not a key
	f("Bearer the-key", "", "", false, "key:billing", nil)      // as clients of OpenAI-compatible APIs send it
	f("Bearer the-key", "the-key", "x", false, "key:billing", nil)
	f("Bearer "+string(hashOf("the-key")), "", "", false, "", ErrInvalid)
	f("Basic the-key", "", "", false, "", ErrMissing)
	f("", "", good, false, "alice", nil)
	f("", "", "x", true, "", ErrInvalid)
	// Only the first credential counts. A second one cannot replace an invalid one.
	f("Bearer "+good, "another", "x", false, "alice", nil)
	f("Bearer x", "the-key", good, false, "", ErrInvalid)
	f("", "another", good, false, "", ErrInvalid)
	f("Basic YTpi", "the-key", "x", false, "key:billing", nil)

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
			v, err := NewVerifier(Issuers{testConfig()}, Options{Now: at.Now, Keys: newTestKeyring(t, nil), Requirements: []Requirement{{Scope: "never"}, r}})
			if err != nil {
				t.Fatal(err)
			}
			shown := Credentials{Authorization: []byte("Bearer " + sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, claims)))}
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
	f(Requirement{Claims: map[string][]string{"level": {"3"}, "vip": {"true"}}}, jwt.MapClaims{"level": 3, "vip": true}, nil)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}}, jwt.MapClaims{"scope": "a"}, ErrForbidden)
	f(Requirement{Scope: "a", Claims: map[string][]string{"tenant": {"acme"}}}, jwt.MapClaims{"scope": "a", "tenant": "acme"}, nil)
}

func TestAPIKeysHaveScopesAndClaims(t *testing.T) {
	c := testConfig()
	c.ForwardClaims = map[string]string{"sub": "X-User-ID", "tenant": "X-Tenant"}
	v, err := NewVerifier(Issuers{c}, Options{
		Now: newClock().Now, Keys: newTestKeyring(t, nil), Claims: []string{"tenant"},
		APIKeys: []APIKey{
			{Name: "one", Hash: hashOf("key-one"), Scope: "a b", Claims: map[string]string{"tenant": "acme"}},
			{Name: "two", Hash: hashOf("key-two")},
		},
		Requirements: []Requirement{{Scope: "b", Claims: map[string][]string{"tenant": {"acme"}}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	gate := Policy{Verifier: v, Require: 1}
	p, err := gate.Authenticate(Credentials{APIKey: []byte("key-one")})
	if err != nil || p.User != "key:one" || p.Claim(0) != "acme" {
		t.Errorf("got %+v, %v", p, err)
	}
	if len(p.Headers) != 2 || p.Headers[0] != (Header{"X-User-ID", "key:one"}) || p.Headers[1] != (Header{"X-Tenant", "acme"}) {
		t.Errorf("headers are %v", p.Headers)
	}
	if _, err := gate.Authenticate(Credentials{APIKey: []byte("key-two")}); !errors.Is(err, ErrForbidden) {
		t.Errorf("a key without the scope: got %v", err)
	}
	shown := Credentials{APIKey: []byte("key-one")}
	if n := testing.AllocsPerRun(100, func() { _, _ = gate.Authenticate(shown) }); n > 0 {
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
	if err := ValidateAPIKeys([]APIKey{a, {Name: "b", Hash: hashOf("b"), Claims: map[string]string{"tenant": "acme"}}}); err != nil {
		t.Error(err)
	}
	f("api_keys[0].name: must be 1 to 64 letters, digits and -._, got \"\"", APIKey{Hash: hashOf("a")})
	f("api_keys[0].name: must be 1 to 64 letters, digits and -._, got \"a b\"", APIKey{Name: "a b", Hash: hashOf("a")})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: "planted-key"})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: "sha256:planted"})
	f("api_keys[1]."+hash, a, APIKey{Name: "b", Hash: hashOf("b") + "00"})
	f("api_keys[0].hash: must be the hash of a key, got the hash of an empty string", APIKey{Name: "a", Hash: hashOf("")})
	f("api_keys[1].name: must be unique, got \"a\" again", a, APIKey{Name: "a", Hash: hashOf("b")})
	f("api_keys[1].hash: must be unique, got the same key again", a, APIKey{Name: "b", Hash: hashOf("a")})
	f("api_keys[0].claims.tenant: must be plain text, got one that contains control characters",
		APIKey{Name: "a", Hash: hashOf("a"), Claims: map[string]string{"tenant": "a\nb"}})
}

func TestRevokedTokensAreRejected(t *testing.T) {
	t.Parallel()
	at := newClock()
	revocations := revocation.New(new(replicatedtest.Cluster).Add(at.Now))
	v, err := NewVerifier(Issuers{testConfig()}, Options{Now: at.Now, Keys: newTestKeyring(t, nil), Revocations: revocations})
	if err != nil {
		t.Fatal(err)
	}
	f := func(what string, claims jwt.MapClaims, accepted bool) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, claims))
			for range 2 { // the second time from the cache
				if _, err := verify(v, token); (err == nil) != accepted || !accepted && !errors.Is(err, ErrOutdated) {
					t.Errorf("got %v, want accepted: %t", err, accepted)
				}
			}
		})
	}
	issued := at.Now().Add(-time.Minute).Unix()
	f("before", jwt.MapClaims{"jti": "lost", "iat": issued}, true)
	revoke := func(r revocation.Revocation) {
		t.Helper()
		if _, _, err := revocations.Revoke(r); err != nil {
			t.Fatal(err)
		}
	}
	revoke(revocation.Revocation{TokenID: "lost"})
	revoke(revocation.Revocation{User: "bob"})
	f("the revoked token", jwt.MapClaims{"jti": "lost", "iat": issued}, false)
	f("another token of the same user", jwt.MapClaims{"jti": "kept", "iat": issued}, true)
	f("a token without ID", jwt.MapClaims{"iat": issued}, true)
	f("a token of the revoked user", jwt.MapClaims{"sub": "bob", "iat": issued}, false)
	f("a token of the revoked user without time", jwt.MapClaims{"sub": "bob"}, false)
	f("a later token of the revoked user", jwt.MapClaims{"sub": "bob", "iat": at.Now().Unix()}, true)
}
