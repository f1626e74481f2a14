package auth

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/internal/claimset"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// hasClaim reports whether a block of the claim NAME=VALUE would hit the principal.
func hasClaim(p Principal, claim string) bool {
	name, value, _ := strings.Cut(claim, "=")
	return slices.Contains(slices.Collect(p.ClaimSet().All()), claimset.HashOf(name, value))
}

func TestClaimSetOfAToken(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name   string
		claims string
		has    []string
		lacks  []string
	}{
		{
			name:   "text is compared exactly",
			claims: `{"org": "Acme, Inc", "id": "YQ=="}`,
			has:    []string{"org=Acme, Inc", "id=YQ=="},
			lacks:  []string{"org=acme, inc", "org=Acme", "id=Acme, Inc"},
		},
		{
			name:   "each element of a list counts, even beside one that no header can carry",
			claims: `{"org": ["beta", {"id": "x"}, "a,b", 7]}`,
			has:    []string{"org=beta", "org=a,b", "org=7"},
			lacks:  []string{"org=a", "org=x", "org.id=x"},
		},
		{
			name:   "numbers and booleans",
			claims: `{"org": 42.0, "big": 9007199254740993, "trial": true}`,
			has:    []string{"org=42", "org=42.0", "big=9007199254740993", "trial=true"},
			lacks:  []string{"big=9007199254740992"},
		},
		{
			name:   "nested claims are named by their path",
			claims: `{"realm_access": {"roles": ["trial"]}, "https://a.example/app": {"org": "acme"}}`,
			has:    []string{"realm_access.roles=trial", "https://a.example/app.org=acme"},
			lacks:  []string{"roles=trial", "org=acme"},
		},
		{
			name:   "the exact name takes precedence over a path",
			claims: `{"org.id": "exact", "org": {"id": "nested"}}`,
			has:    []string{"org.id=exact"},
			lacks:  []string{"org.id=nested"},
		},
		{
			name:   "only scopes are separated by spaces",
			claims: `{"scope": "read write", "org": "Acme Inc"}`,
			has:    []string{"scope=read", "scope=write"},
			lacks:  []string{"org=Acme"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var claims jwt.MapClaims
			decoder := json.NewDecoder(strings.NewReader(test.claims))
			decoder.UseNumber()
			if err := decoder.Decode(&claims); err != nil {
				t.Fatal(err)
			}
			clock := newClock()
			token := signHS256(t, validClaims(clock, claims))

			p := testutil.Must(verify(newTestVerifier(t, testConfig(), clock), token))

			for _, claim := range slices.Concat(test.has, test.lacks) {
				if got, want := hasClaim(p, claim), slices.Contains(test.has, claim); got != want {
					t.Errorf("%s has %s: got %t, want %t", test.claims, claim, got, want)
				}
			}
		})
	}
}

// An authorization service can write a list only as a header does.
func TestCommasSeparateTheClaimsOfAnIdentifiedUser(t *testing.T) {
	t.Parallel()
	verifier := newTestVerifier(t, testConfig(), newClock())

	p := testutil.Must(verifier.Identify("Lee, Ann", map[string]string{"org": "beta, acme", "sub": "replaced"}))

	for claim, want := range map[string]bool{
		"org=beta":       true,
		"org=acme":       true,
		"org=beta, acme": true,
		"sub=Lee, Ann":   true,
		"sub=Ann":        false,
		"sub=replaced":   false,
	} {
		if got := hasClaim(p, claim); got != want {
			t.Errorf("%s: got %t, want %t", claim, got, want)
		}
	}
}
