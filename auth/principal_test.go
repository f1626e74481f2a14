package auth

import (
	"encoding/json"
	"strings"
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

func TestNumbersInClaims(t *testing.T) {
	t.Parallel()
	f := func(number json.Number, want string) {
		t.Helper()
		if got := forwardedText(number); got != want {
			t.Errorf("%s: got %.200q, want %q", number, got, want)
		}
		for _, accepted := range []string{want, number.String()} {
			if !claimContains(number, []string{accepted}) {
				t.Errorf("%s does not meet the requirement %s", number, accepted)
			}
		}
	}
	f("20.0", "20")
	f("2e1", "20")
	f("2.0E+1", "20")
	f("200e-1", "20")
	f("-3.00", "-3")
	f("0.0", "0")
	f("9007199254740993.0", "9007199254740993")
	f("1.8446744073709551617e19", "18446744073709551617")

	for _, unchanged := range []string{
		"20", "9007199254740993", "1.10", "20.000000000000000000001",
		"1e999999", "1e999999999", "1e-999999999", "1e99999999999999999999", "1." + strings.Repeat("0", 1000),
	} {
		f(json.Number(unchanged), unchanged)
	}

	if got := forwardedText("20.0"); got != "20.0" {
		t.Errorf("the string 20.0 has become %q", got)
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
