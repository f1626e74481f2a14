package auth

import (
	"encoding/json"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestPrincipal(t *testing.T) {
	t.Parallel()
	at := newClock()
	c := testConfig()
	c.UserClaim = "uid"
	c.ForwardClaims = map[string]string{
		"uid":     "X-User-ID",
		"roles":   "X-Roles",
		"vip":     "X-VIP",
		"nothing": "X-Nothing",
		"deep":    "X-Deep",
		"mixed":   "X-Mixed",
	}
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{
		"uid":   int64(9007199254740993),
		"roles": []any{"a", 2, true},
		"vip":   false,
		"deep":  map[string]any{"x": 1},
		"mixed": []any{"a", map[string]any{}},
	}))
	got, err := verify(newTestVerifier(t, c, at), token)
	if err != nil {
		t.Fatal(err)
	}
	want := Principal{
		User: "9007199254740993",
		Headers: []Header{
			{"X-Roles", "a,2,true"}, {"X-User-ID", "9007199254740993"}, {"X-VIP", "false"},
		},
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(Principal{})); diff != "" {
		t.Error(diff)
	}
}

func TestPrincipalKeepsClaims(t *testing.T) {
	at := newClock()
	token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{
		"tenant": "acme",
		"plan":   7,
		"vip":    true,
		"roles":  []any{"a", "c,d", "b"},
		"org":    map[string]any{"id": 1},
	}))
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:    at.Now,
		Keys:   newTestKeyring(t, nil),
		Claims: []string{"tenant", "plan", "vip", "roles", "org", "none"},
	})
	if err != nil {
		t.Fatal(err)
	}

	for range 2 { // verified, then cached
		p, err := verify(v, token)
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []string{"acme", "7", "true", "a,b", "", "", ""} {
			if got := p.Claim(i); got != want {
				t.Errorf("claim %d is %q, want %q", i, got, want)
			}
		}
		if n := testing.AllocsPerRun(100, func() { p.Claim(0) }); n > 0 {
			t.Errorf("%g allocations", n)
		}
	}

	if got := (Principal{}).Claim(0) + (Principal{}).Claim(-1); got != "" {
		t.Errorf("got claim %q of no user", got)
	}
}

func TestFindClaim(t *testing.T) {
	t.Parallel()
	f := func(text, name string, want any) {
		t.Helper()
		t.Run(testutil.CaseName(text, name), func(t *testing.T) {
			t.Helper()
			var claims map[string]any
			if err := json.Unmarshal([]byte(text), &claims); err != nil {
				t.Fatal(err)
			}
			if got := findClaim(claims, name); got != want {
				t.Errorf("got %v, want %v", got, want)
			}
		})
	}
	f(`{"realm_access": {"roles": "a"}}`, "realm_access.roles", "a")
	f(`{"https://example.com/roles": "a"}`, "https://example.com/roles", "a")
	f(`{"https://example.com/app": {"role": "a"}}`, "https://example.com/app.role", "a")
	f(`{"resource_access": {"shop.example": {"roles": "a"}, "shop": {}}}`, "resource_access.shop.example.roles", "a")
	f(`{"a.b": "exact", "a": {"b": "nested"}}`, "a.b", "exact")
	f(`{"a.b": null, "a": {"b": "nested"}}`, "a.b", nil)
	f(`{"a.b": {}, "a": {"b": {"c": "d"}}}`, "a.b.c", "d")
	f(`{"a": "b"}`, "a.b", nil)
	f(`{"a": [{"b": "c"}]}`, "a.b", nil)
	f(`{"a": {"b": "c"}}`, ".a.b.", nil)
}

// A claim that is not a valid header value is omitted. The token stays valid.
func TestForwardedClaimsThatNoHeaderCanContain(t *testing.T) {
	t.Parallel()
	at := newClock()
	c := testConfig()
	c.ForwardClaims = map[string]string{"roles": "X-Roles"}
	f := func(roles any, want ...Header) {
		t.Helper()
		t.Run(testutil.CaseName(roles), func(t *testing.T) {
			t.Helper()
			token := sign(t, jwt.SigningMethodHS256, []byte(testSecret), claimsAt(at, jwt.MapClaims{"roles": roles}))
			p, err := verify(newTestVerifier(t, c, at), token)
			if diff := cmp.Diff(want, p.Headers); err != nil || diff != "" {
				t.Errorf("%q: got %v, %s", roles, err, diff)
			}
		})
	}
	f("admin", Header{"X-Roles", "admin"})
	f("admin, auditor", Header{"X-Roles", "admin, auditor"})
	f([]string{"admin", "auditor"}, Header{"X-Roles", "admin,auditor"})
	f([]string{"user,admin"})
	f([]string{"user", "CN=Admins,OU=Groups", "a\rb", "auditor"}, Header{"X-Roles", "user,auditor"})
	f("admin\n")
	f("admin\t")
	f("admin ")
}
