//go:build !race

package auth

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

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
