//go:build !race

package memory

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Anybody can send a token. If a node decodes it before it knows the signature to be valid, deep JSON grows the stack,
// and wide JSON the heap. A collection frees both, so only the peak shows them.
func TestForgedTokensTakeLittleMemory(t *testing.T) {
	t.Parallel()

	// A forged token must cost about as much as its length. So even with the garbage, it must fit into what the node
	// plans for a connection.
	allowed := clientsOfAddress() * bytesPerConn

	// Each makes a token of 15 kB, which just fits into the default max_header_bytes of 16 KiB.
	deep := strings.Repeat("[", 5600) + strings.Repeat("]", 5600)
	wide := "[" + strings.Repeat(`{"":0},`, 1600) + "0]"

	const (
		withSecret = `{"alg": "HS256"}`
		withNewKey = `{"alg": "RS256", "kid": "new"}` // makes the request wait for the JWKS
	)
	tests := []struct {
		name           string
		header, claims string
	}{
		{name: "deep claims", header: withSecret, claims: `{"iss": "idp", "a": ` + deep + `}`},
		{name: "deep claims and a slow JWKS", header: withNewKey, claims: `{"iss": "idp", "a": ` + deep + `}`},
		{name: "wide claims and a slow JWKS", header: withNewKey, claims: `{"iss": "idp", "a": ` + wide + `}`},
		{
			name:   "a deep header and a slow JWKS",
			header: `{"alg": "RS256", "kid": "new", "a": ` + deep + `}`,
			claims: `{"iss": "idp"}`,
		},
		{
			name:   "a wide header and a slow JWKS",
			header: `{"alg": "RS256", "kid": "new", "a": ` + wide + `}`,
			claims: `{"iss": "idp"}`,
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.name), func(t *testing.T) {
			t.Parallel()
			jwksURL, isFetching := startHangingJWKS(t)
			node := startLimitedNode(t, h1, fmt.Sprintf(`
  - {path: "/private/*", upstream: "http://$UPSTREAM", auth_required: true}
jwt: {issuer: idp, audience: [], secret: %q, jwks_url: %q, jwks_allow_http: true}
`, harness.Secret, jwksURL))
			// After a fetch has timed out, the node pauses. The attack must begin while there is one to wait for.
			testutil.Eventually(t, "the node is fetching the JWKS", isFetching)

			// Each connection that one address may have sends the forged token at once.
			forged := request{
				target: "/private/",
				fields: []string{"authorization", "Bearer " + forgeToken(test.header, test.claims)},
			}
			attack := load{
				connections:  clientsOfAddress(),
				requests:     clientsOfAddress(),
				requestAt:    always(forged),
				wantStatuses: []int{401, 429, 503}, // an invalid token, a lockout, or no key
			}
			checkPeak(node, allowed, func() error { return node.send(attack) })

			// A valid token that is large and nested still works.
			honest, url := node.honestClient(new(tls.Config))
			req := newGet(url + "/private/")
			req.Header.Set("Authorization", "Bearer "+largeRealToken(t))
			checkServed(t, honest, req)
		})
	}
}

// forgeToken returns a JWT whose signature is zeros.
func forgeToken(header, claims string) string {
	encode := base64.RawURLEncoding.EncodeToString
	return encode([]byte(header)) + "." + encode([]byte(claims)) + "." + encode(make([]byte, 32))
}

// largeRealToken returns a valid token with nested roles, as Keycloak issues them, and with hundreds of groups.
func largeRealToken(t *testing.T) string {
	var groups []string
	for i := range 400 {
		groups = append(groups, fmt.Sprint("/company/team-", i))
	}
	return harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"iss":             "idp",
		"sub":             "alice",
		"exp":             time.Now().Add(time.Hour).Unix(),
		"groups":          groups,
		"resource_access": map[string]any{"shop": map[string]any{"roles": []string{"buyer", "seller"}}},
	})
}

// startHangingJWKS starts an identity provider that never answers. isFetching reports whether it has a request.
func startHangingJWKS(t *testing.T) (url string, isFetching func() bool) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		defer requests.Add(-1)
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	return server.URL, func() bool { return requests.Load() > 0 }
}
