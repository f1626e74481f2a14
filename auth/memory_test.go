package auth

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// keycloakClaims returns the claims that Keycloak puts into an access token by default, besides [validClaims].
func keycloakClaims(user int) jwt.MapClaims {
	roles := func(names ...string) map[string]any { return map[string]any{"roles": names} }

	return jwt.MapClaims{
		"sub":             fmt.Sprintf("%08d-1111-2222-3333-444444444444", user),
		"jti":             fmt.Sprintf("%08d-5555-2222-3333-444444444444", user),
		"sid":             fmt.Sprintf("%08d-6666-2222-3333-444444444444", user),
		"azp":             "web",
		"typ":             "Bearer",
		"scope":           "openid profile email",
		"name":            fmt.Sprint("Customer ", user),
		"email":           fmt.Sprintf("customer%d@a.example", user),
		"email_verified":  true,
		"realm_access":    roles("offline_access", "customer", "default-roles-shop"),
		"resource_access": map[string]any{"account": roles("manage-account", "view-profile")},
	}
}

// A node caches a token for each active user, so these bytes decide how many users it can serve. The test is not
// parallel, because it measures the heap of the whole process.
func TestMemoryOfACachedToken(t *testing.T) {
	const users = 15_000

	tests := []struct {
		name     string
		claims   func(user int) jwt.MapClaims
		maxBytes int
	}{
		{name: "Keycloak's claims", claims: keycloakClaims, maxBytes: 270},
		{
			name:     "only a user",
			claims:   func(user int) jwt.MapClaims { return jwt.MapClaims{"sub": fmt.Sprint("user-", user)} },
			maxBytes: 170,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			clock := newClock()
			verifier := newTestVerifier(t, testConfig(), clock)
			before := testutil.LiveHeap()

			for user := range users {
				claims := validClaims(clock, test.claims(user))
				claims["iat"] = clock.Now().Unix()
				if _, err := verify(verifier, signHS256(t, claims)); err != nil {
					t.Fatal(err)
				}
			}

			got := (testutil.LiveHeap() - before) / users
			runtime.KeepAlive(verifier)
			t.Logf("a token takes %d bytes", got)
			if got > test.maxBytes {
				t.Errorf("a token takes %d bytes, want at most %d", got, test.maxBytes)
			}
		})
	}
}
