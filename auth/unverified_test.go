package auth

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// memoryFor returns how many bytes of heap and stack a call allocates on a new goroutine.
func memoryFor(call func()) int {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would shrink the stack

	var before, after runtime.MemStats
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.ReadMemStats(&before)
		call()
		runtime.ReadMemStats(&after)
	}()
	<-done

	return int(after.TotalAlloc-before.TotalAlloc) + int(after.StackInuse) - int(before.StackInuse)
}

// Anybody can send forged tokens on hundreds of connections, and each can wait for a JWKS with all that was decoded.
// The test is not parallel, because allocations are counted for the whole process.
func TestForgedTokenCostsAboutItsLength(t *testing.T) {
	oneIssuer := Issuers{testConfig()}
	withPublicKey := Issuers{testConfig()}
	withPublicKey[0].Algorithms = []string{"RS256"}
	withPublicKey[0].PublicKeyFile = testkeys.File(t, testkeys.PEM(t, testkeys.Private().RSA.Public()))

	setups := []struct {
		name      string
		issuers   Issuers
		algorithm string
	}{
		{name: "a secret", issuers: oneIssuer, algorithm: "HS256"},
		{name: "two issuers", issuers: twoIssuers(), algorithm: "HS256"},
		{name: "a public key", issuers: withPublicKey, algorithm: "RS256"},
	}
	// Decoded, the deep and wide values would take many times their length. 9000 levels are more than maxDepth, which
	// is 64, but fewer than the 10,000 at which package json gives up by itself. "flat" is a harmless value of the same
	// length as "wide", 44 kB.
	values := map[string]string{
		"flat":                  `"` + strings.Repeat("a", 44_000) + `"`,
		"deep":                  strings.Repeat("[", 9000) + strings.Repeat("]", 9000),
		"deep after a quote":    `["\"",` + strings.Repeat("[", 9000) + strings.Repeat("]", 9001),
		"deep and never closed": strings.Repeat("[", 9000),
		"wide":                  "[" + strings.Repeat(`{"a":0},`, 5500) + "0]",
	}

	// Each shape of JSON is tried in the header and in the claims of a token without a signature.
	for _, setup := range setups {
		ring := newTestKeyring(t, nil)
		verifier := mustNewVerifier(t, setup.issuers, Options{Now: newClock().Now, Keys: ring})
		ring.Retain(verifier.KeySources()) // loads the public key, if there is one

		for shape, value := range values {
			header := fmt.Sprintf(`{"alg":%q,"x":%%s}`, setup.algorithm)
			claims := fmt.Sprintf(`{"iss":%q,"x":%%s}`, setup.issuers[0].Issuer)
			tokens := map[string]string{
				"header": buildToken(t, fmt.Sprintf(header, value), fmt.Sprintf(claims, "0"), nil, nil),
				"claims": buildToken(t, fmt.Sprintf(header, "0"), fmt.Sprintf(claims, value), nil, nil),
			}

			for part, token := range tokens {
				var err error
				got := memoryFor(func() { _, err = verify(verifier, token) })

				// Both numbers are allowances: 16 for short-lived copies of the text, and 64 KiB for a larger stack.
				want := 16*len(token) + 64<<10
				if !errors.Is(err, ErrInvalid) || got > want {
					t.Errorf("%s, %s, %s: got %d bytes and %v, want at most %d and %v",
						setup.name, part, shape, got, err, want, ErrInvalid)
				}
			}
		}
	}
}

// Before its signature is checked, a token may have 64 values in its header (maxHeaderValues), and 64 levels in its
// claims (maxDepth). The large tokens of real identity providers must not be mistaken for more than that.
func TestLargeRealTokenPasses(t *testing.T) {
	t.Parallel()
	clock := newClock()
	// 500 is far above both limits. But brackets in strings are no levels, nor are objects that follow each other, and
	// the number of values in the claims is not limited.
	var groups, permissions []any
	for i := range 500 {
		groups = append(groups, fmt.Sprintf("CN=[team %d,OU={groups", i)) // two brackets that are never closed
		permissions = append(permissions, fields{"rsname": fmt.Sprint(i), "scopes": []string{"read"}})
	}

	header := fields{
		"alg": "HS256",
		"typ": "at+jwt",
		"kid": strings.Repeat("CN=a,", 100), // more than 64 commas, which in a string separate no values
		"x5c": []string{"leaf", "intermediate", "root"},
		"jwk": fields{"kty": "EC", "crv": "P-256", "x": "x", "y": "y"},
	}
	claims := validClaims(clock, jwt.MapClaims{
		"groups":          groups,
		"authorization":   fields{"permissions": permissions},
		"resource_access": fields{"shop": fields{"roles": []string{"admin"}}},
	})
	token := buildToken(t, header, claims, jwt.SigningMethodHS256, []byte(testSecret))

	principal, err := verify(newTestVerifier(t, testConfig(), clock), token)

	if err != nil || principal.User != "alice" {
		t.Errorf("got the user %q and %v, want alice", principal.User, err)
	}
}
