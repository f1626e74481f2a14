package access

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// identityProvider publishes one key and signs tokens with it.
type identityProvider struct {
	*harness.Upstream
	key *ecdsa.PrivateKey
}

func startIdentityProvider(t *testing.T) identityProvider {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	point, err := key.PublicKey.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	encode := base64.RawURLEncoding.EncodeToString
	keys := fmt.Sprintf(`{"keys": [{"kty": "EC", "crv": "P-256", "x": %q, "y": %q}]}`, encode(point[1:33]), encode(point[33:]))
	p := identityProvider{key: key, Upstream: harness.StartUpstream(t)}
	p.Handle(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(keys))
	})
	return p
}

func (p identityProvider) token(t *testing.T) string {
	t.Helper()
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"ES256"}`)) + "." + encode(fmt.Appendf(nil, `{"iss":"partner","sub":"bob","exp":%d}`, time.Now().Add(time.Hour).Unix()))
	sum := sha256.Sum256([]byte(text))
	r, s, err := ecdsa.Sign(rand.Reader, p.key, sum[:])
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + encode(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
}

// issuerRoutes accepts the tokens of the gateway itself and of an identity provider. The arguments are the URL of its
// keys, the gossip port of this node and the gossip address of another node.
const issuerRoutes = `
jwt:
  - {name: own, user_prefix: "", issuer: api-gateway, secret: "` + harness.Secret + `"}
  - {name: partner, user_prefix: "partner:", issuer: partner, jwks_url: %q}
cluster: {bind: "127.0.0.1:%d", join: [%q]}
routes: [{path: "/users/*", upstream: "${UPSTREAM}", auth_required: true}]
`

// All nodes are replaced while the identity provider is down. Each new one gets the keys from one that is still
// running.
func TestRollingRestartWhileIdentityProviderIsDown(t *testing.T) {
	t.Parallel()
	provider := startIdentityProvider(t)
	token := provider.token(t)
	ports := testutil.Ports(t, 4) // each node keeps contacting the one that it has replaced
	running, _ := nodetest.Start(t, fmt.Sprintf(issuerRoutes, provider.URL, ports[0], ""))
	for restarts, port := range ports[1:] {
		testutil.Eventually(t, "the node is ready", func() bool { return running.Get("/ready").Status == http.StatusOK })
		if resp := running.Get("/users/1", "Authorization", "Bearer "+token); resp.Status != http.StatusOK {
			t.Fatalf("after %d restarts: a token of the provider gets status %d", restarts, resp.Status)
		}
		provider.Stop()
		next, _ := nodetest.Start(t, fmt.Sprintf(issuerRoutes, provider.URL, port, running.Cluster().Own().Address))
		testutil.Eventually(t, "the next node is ready", func() bool { return next.Get("/ready").Status == http.StatusOK })
		running.Stop()
		running = next
	}
}

// A node that cannot get the keys of one issuer serves the others. It is ready after 30 s, see TestReadyWithoutKeys.
func TestIdentityProviderIsDownForAllNodes(t *testing.T) {
	t.Parallel()
	provider := startIdentityProvider(t)
	provider.Stop()
	n, _ := nodetest.Start(t, fmt.Sprintf(issuerRoutes, provider.URL, 0, ""))
	if resp := n.Get("/ready"); resp.Status != http.StatusServiceUnavailable || resp.Body != `{"status":"starting"}` {
		t.Errorf("/ready has status %d and %s", resp.Status, resp.Body)
	}
	n.Get("/users/1", "Authorization", "Bearer "+provider.token(t)).CheckProblem(t, 503, "keys-unavailable")
	if resp := n.Get("/users/1", "Authorization", "Bearer "+harness.Token(t, "alice")); resp.Status != http.StatusOK {
		t.Errorf("a token of another issuer gets status %d", resp.Status)
	}
}

// All nodes stop, and one starts while the identity provider is down. It finds the keys in Redis.
func TestColdStartWhileIdentityProviderIsDown(t *testing.T) {
	t.Parallel()
	provider := startIdentityProvider(t)
	text := strings.Replace(fmt.Sprintf(issuerRoutes, provider.URL, 0, ""), "cluster: {",
		fmt.Sprintf("redis: {addrs: [%q], timeout_ms: 1000}\ncluster: {secret_key: one-key-for-all-nodes, ", harness.StartRedis(t).Addr), 1)
	for range 2 {
		n, _ := nodetest.Start(t, text)
		testutil.Eventually(t, "a token of the provider is accepted", func() bool {
			return n.Get("/users/1", "Authorization", "Bearer "+provider.token(t)).Status == http.StatusOK
		})
		n.Stop()
		provider.Stop()
	}
}
