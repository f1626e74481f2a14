package keys_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// keyA returns the public key that signs the provider's tokens, with the kid "a".
func keyA(tb testing.TB) map[string]any {
	return testkeys.JWK(tb, testkeys.Private().P256.Public(), "kid", "a")
}

// keyB returns the provider's next public key, with the kid "b".
func keyB(tb testing.TB) map[string]any {
	return testkeys.JWK(tb, testkeys.Private().OtherP256.Public(), "kid", "b")
}

const jwksURL = "https://id.example/jwks.json"

const testSecret = "a secret of more than thirty-two bytes"

// verify authenticates a bearer token.
func verify(verifier *auth.Verifier, token string) (auth.Principal, error) {
	return auth.Policy{Verifier: verifier}.Authenticate(auth.Credentials{Authorization: []byte("Bearer " + token)})
}

// sign returns a token that is valid for a day.
func sign(tb testing.TB, method jwt.SigningMethod, key any, kid, user string) string {
	tb.Helper()
	token := jwt.NewWithClaims(method, jwt.MapClaims{
		"sub": user,
		"iss": "api-gateway",
		"exp": time.Now().Add(24 * time.Hour).Unix(),
	})
	token.Header["kid"] = kid
	signed, err := token.SignedString(key)
	if err != nil {
		tb.Fatal(err)
	}
	return signed
}

// testNode is the keyring of one node, together with the identity provider that this node sees. It is the transport of
// the keyring's HTTP client.
type testNode struct {
	tb       testing.TB
	ring     *keys.Keyring
	shared   *replicated.Group
	response atomic.Pointer[jwksResponse] // what the provider's JWKS endpoint answers
	fetches  atomic.Int64                 // requests to that endpoint
}

// jwksResponse is a response of the JWKS endpoint.
type jwksResponse struct {
	body   []byte
	status int // 0: the connection fails
	takes  time.Duration
	lookup time.Duration // how long DNS takes before that
}

// newTestNode returns a node without a configuration, whose provider publishes key "a".
func newTestNode(tb testing.TB) *testNode {
	tb.Helper()
	return newSharingNode(tb, nil)
}

// newSharingNode is like newTestNode, but the keyring shares its documents with other nodes.
func newSharingNode(tb testing.TB, shared *replicated.Group) *testNode {
	tb.Helper()
	n := &testNode{tb: tb, shared: shared}
	n.publish(keyA(tb))
	n.ring = keys.New(keys.Options{
		Client:     &http.Client{Transport: n},
		Log:        zerolog.Nop(),
		Registerer: prometheus.NewRegistry(),
		Shared:     shared,
	})
	tb.Cleanup(n.ring.Close)
	return n
}

// publish makes the provider respond with these keys.
func (n *testNode) publish(keys ...map[string]any) {
	n.response.Store(&jwksResponse{body: testkeys.JWKS(n.tb, keys...), status: 200})
}

// takeProviderDown makes all connections to the provider fail, until the next publish.
func (n *testNode) takeProviderDown() {
	n.response.Store(&jwksResponse{status: 0})
}

// RoundTrip implements [http.RoundTripper].
func (n *testNode) RoundTrip(r *http.Request) (*http.Response, error) {
	n.fetches.Add(1)
	response := n.response.Load()

	trace := httptrace.ContextClientTrace(r.Context())
	if trace != nil {
		trace.DNSStart(httptrace.DNSStartInfo{})
	}
	time.Sleep(response.lookup)
	if trace != nil {
		trace.DNSDone(httptrace.DNSDoneInfo{})
	}

	select {
	case <-time.After(response.takes):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	if response.status == 0 {
		return nil, errors.New("connection refused")
	}
	return &http.Response{
		StatusCode: response.status,
		Header:     http.Header{},
		Body:       io.NopCloser(bytes.NewReader(response.body)),
		Request:    r,
	}, nil
}

// configure loads or reloads the node's configuration, which starts the fetching of keys, and returns its verifier. The
// issuer has jwksURL for ES256 and testSecret for HS256, unless one of changes says otherwise. The first fetch starts
// at once. The next follows after keys.JWKSRefresh (5 min), or after keys.JWKSInterval (10 s) if it has failed or a
// token needs another key.
func (n *testNode) configure(changes ...func(*auth.Config)) *auth.Verifier {
	n.tb.Helper()
	c := auth.DefaultConfig()
	c.Secret = secret.List{testSecret}
	c.Algorithms = []string{"ES256", "HS256"}
	c.JWKSURL = jwksURL
	for _, change := range changes {
		change(&c)
	}

	verifier, err := auth.NewVerifier(auth.Issuers{c}, auth.Options{Now: time.Now, Keys: n.ring})
	if err != nil {
		n.tb.Fatal(err)
	}
	n.ring.Retain(verifier.KeySources())
	return verifier
}

// token returns a valid token of alice with this kid. It is signed with key "b" for that kid, and else with key "a".
func (n *testNode) token(kid string) string {
	key := testkeys.Private().P256
	if kid == "b" {
		key = testkeys.Private().OtherP256
	}
	return sign(n.tb, jwt.SigningMethodES256, key, kid, "alice")
}

// countFetches returns the metric of fetches with an outcome: "ok", "failed" or "invalid".
func (n *testNode) countFetches(outcome string) float64 {
	return testutil.ToFloat64(n.ring.JWKSFetches(outcome))
}

// expectToken verifies a token with this kid (see [testNode.token]), and checks the error. nil means it is accepted.
func (n *testNode) expectToken(verifier *auth.Verifier, kid string, want error) {
	n.tb.Helper()
	if _, err := verify(verifier, n.token(kid)); !errors.Is(err, want) {
		n.tb.Errorf("token of kid %q: got %v, want %v", kid, err, want)
	}
}

// withNode runs a test with a fake clock and a node whose provider publishes key "a".
func withNode(t *testing.T, f func(t *testing.T, n *testNode)) {
	t.Helper()
	testkeys.Private() // generates the keys outside of the bubble
	synctest.Test(t, func(t *testing.T) { f(t, newTestNode(t)) })
}
