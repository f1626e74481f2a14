package auth

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestForwardedClaimsBecomeHeaders(t *testing.T) {
	t.Parallel()
	clock := newClock()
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
	token := signHS256(t, validClaims(clock, jwt.MapClaims{
		"uid":   int64(9007199254740993), // 2^53 + 1, which a float64 would round
		"roles": []any{"a", 2, true},
		"vip":   false,
		"deep":  map[string]any{"x": 1},
		"mixed": []any{"a", map[string]any{}},
	}))

	got, err := verify(newTestVerifier(t, c, clock), token)
	if err != nil {
		t.Fatal(err)
	}

	// A claim that is missing, or is or contains an object, gets no header.
	want := []Header{
		{"X-Roles", "a,2,true"},
		{"X-User-ID", "9007199254740993"},
		{"X-VIP", "false"},
	}
	if diff := cmp.Diff(want, slices.Collect(got.Headers())); diff != "" {
		t.Errorf("the headers differ (-want +got):\n%s", diff)
	}
	if got.User != "9007199254740993" || got.Issuer != "" {
		t.Errorf("got the user %q of the issuer %q, want 9007199254740993 of none", got.User, got.Issuer)
	}
}

// Claim(i) returns the claim Options.Claims[i] as text, without an allocation.
func TestPrincipalKeepsClaims(t *testing.T) {
	clock := newClock()
	token := signHS256(t, validClaims(clock, jwt.MapClaims{
		"tenant": "acme",
		"plan":   7,
		"vip":    true,
		"roles":  []any{"a", "c,d", "b"},
		"org":    map[string]any{"id": 1},
	}))
	verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{
		Now:    clock.Now,
		Keys:   newTestKeyring(t, nil),
		Claims: []string{"tenant", "plan", "vip", "roles", "org", "none"},
	})

	wantClaims := []string{
		"acme",
		"7",
		"true",
		"a,b", // "c,d" is left out, because it would look like two roles
		"",    // an object has no text
		"",    // the token has no claim "none"
		"",    // an index beyond the list
	}
	for range 2 { // verified, then cached
		principal, err := verify(verifier, token)
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range wantClaims {
			if got := principal.Claim(i); got != want {
				t.Errorf("claim %d is %q, want %q", i, got, want)
			}
		}
		if n := testing.AllocsPerRun(100, func() { principal.Claim(0) }); n > 0 {
			t.Errorf("%g allocations", n)
		}
	}

	// A request without a user has no claims, and no index panics.
	if got := new(Principal).Claim(0) + new(Principal).Claim(-1); got != "" {
		t.Errorf("got claim %q of no user", got)
	}
}

// Issuers write the number 20 in many ways. Upstreams get "20", and a requirement may name either spelling.
func TestWholeNumbersInClaimsAreNormalized(t *testing.T) {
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
	f("9007199254740993.0", "9007199254740993")           // 2^53 + 1, which a float64 would round
	f("1.8446744073709551617e19", "18446744073709551617") // 2^64 + 1, which no integer type holds

	// Plain integers and fractions stay as they are. So do numbers that would be expensive to expand: those whose
	// length or exponent is above maxDigits, which is 64.
	for _, unchanged := range []string{
		"20", "9007199254740993", "1.10", "20.000000000000000000001",
		"1e999999", "1e999999999", "1e-999999999", "1e99999999999999999999", "1." + strings.Repeat("0", 1000),
	} {
		f(json.Number(unchanged), unchanged)
	}

	// Only numbers are normalized, not strings that look like one.
	if got := forwardedText("20.0"); got != "20.0" {
		t.Errorf("the string 20.0 has become %q", got)
	}
}

func TestDotsInAClaimNameSelectNestedClaims(t *testing.T) {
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

	// A claim with exactly that name wins, even if it is null, unless the rest of the path is not in it.
	f(`{"a.b": "exact", "a": {"b": "nested"}}`, "a.b", "exact")
	f(`{"a.b": null, "a": {"b": "nested"}}`, "a.b", nil)
	f(`{"a.b": {}, "a": {"b": {"c": "d"}}}`, "a.b.c", "d")

	// Nothing is found in a string, in a list, or with stray dots.
	f(`{"a": "b"}`, "a.b", nil)
	f(`{"a": [{"b": "c"}]}`, "a.b", nil)
	f(`{"a": {"b": "c"}}`, ".a.b.", nil)
}

// A claim that is not a valid header value is omitted. The token stays valid.
func TestForwardedClaimsThatNoHeaderCanContain(t *testing.T) {
	t.Parallel()
	clock := newClock()
	c := testConfig()
	c.ForwardClaims = map[string]string{"roles": "X-Roles"}

	f := func(roles any, want ...Header) {
		t.Helper()
		t.Run(testutil.CaseName(roles), func(t *testing.T) {
			t.Helper()
			token := signHS256(t, validClaims(clock, jwt.MapClaims{"roles": roles}))
			principal, err := verify(newTestVerifier(t, c, clock), token)
			if diff := cmp.Diff(want, slices.Collect(principal.Headers())); err != nil || diff != "" {
				t.Errorf("%q: got %v, %s", roles, err, diff)
			}
		})
	}

	f("admin", Header{"X-Roles", "admin"})
	f("admin, auditor", Header{"X-Roles", "admin, auditor"})
	f([]string{"admin", "auditor"}, Header{"X-Roles", "admin,auditor"})

	// An element with a comma would look like two roles, so it is left out, like one with a control character. If none
	// remains, there is no header.
	f([]string{"user,admin"})
	f([]string{"user", "CN=Admins,OU=Groups", "a\rb", "auditor"}, Header{"X-Roles", "user,auditor"})

	// A value must have no control characters, and no space at its ends.
	f("admin\n")
	f("admin\t")
	f("admin ")
}

// A length of more than 127 bytes takes several bytes in a record, and must not shift the fields behind it.
func TestPrincipalKeepsLongValues(t *testing.T) {
	t.Parallel()
	for _, length := range []int{1, 127, 128, 20_000} {
		long := strings.Repeat("x", length)
		id := identity{
			user:            "u" + long,
			headerNames:     headerNamesOf([]forwardedClaim{{header: "X-A"}, {header: "X-B"}, {header: "X-C"}}),
			headerValues:    []string{long, "", "u" + long},
			claimValues:     []string{long, "pro"},
			requirementsMet: []bool{false, true},
			tokenID:         "t" + long,
			issuedAt:        1_800_000_000_123,
		}

		p := id.principal()

		wantHeaders := []Header{{"X-A", long}, {"X-C", id.user}}
		if p.User != id.user || p.tokenID() != id.tokenID || !slices.Equal(slices.Collect(p.Headers()), wantHeaders) {
			t.Errorf("%d bytes: the user, the token ID or the headers have changed", length)
		}
		if p.Claim(0) != long || p.Claim(1) != "pro" || p.Meets(1) || !p.Meets(2) || p.Meets(3) {
			t.Errorf("%d bytes: the claims or the requirements have changed", length)
		}
		if got := toUnixMilli(p.issuedAt()); got != id.issuedAt {
			t.Errorf("%d bytes: got the iat %d, want %d", length, got, id.issuedAt)
		}
	}
}

// Each request reads these, so they must not allocate although the principal is packed.
func TestReadingAPrincipalDoesNotAllocate(t *testing.T) {
	clock := newClock()
	p, err := verify(newTestVerifier(t, testConfig(), clock), signHS256(t, validClaims(clock, keycloakClaims(1))))
	if err != nil {
		t.Fatal(err)
	}

	values := 0
	allocations := testing.AllocsPerRun(10, func() {
		for range p.Headers() {
			values++
		}
		for range p.ClaimSet().All() {
			values++
		}
		p.issuedAt()
	})

	if allocations > 0 || values == 0 {
		t.Errorf("got %g allocations for %d values, want none for some", allocations, values)
	}
}
