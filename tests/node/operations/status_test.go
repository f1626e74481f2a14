package operations

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Nothing listens on port 1, so the keys cannot be fetched. The report must not reveal the secret in their URL.
func TestIssuerWithoutKeysIsAProblem(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt: {jwks_url: "http://127.0.0.1:1/keys?api_key=hunter2", jwks_allow_http: true, issuer: a, audience: b}
routes: [{path: /a, respond: {}, auth_required: true}]
`)

	var problems string
	testutil.Eventually(t, "the status has the problem and its cause", func() bool {
		problems, _ = statusOf(t, node)
		return strings.Contains(problems, "a jwks_url has given no keys") &&
			strings.Contains(problems, "connection refused")
	})

	if line := node.Log.Line("hunter2"); line != "" || strings.Contains(problems, "hunter2") {
		t.Errorf("the query of jwks_url is in the status %q or in the log line %q", problems, line)
	}
}

// A team that moves from a secret to a JWKS has both for a while. The status must not say that all tokens fail.
func TestEmptyJWKSBesideASecretIsReportedTruly(t *testing.T) {
	t.Parallel()
	provider := harness.StartUpstream(t)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"keys": []}`) })
	node, _ := nodetest.Start(t, `
jwt:
  secret: `+harness.Secret+`
  jwks_url: "`+provider.URL+`/keys?api_key=hunter2"
  jwks_allow_http: true
  issuer: api-gateway
  audience: []
routes: [{path: /a, respond: {}, auth_required: true}]
`)

	var problems string
	testutil.Eventually(t, "the status has a problem", func() bool {
		problems, _ = statusOf(t, node)
		return problems != ""
	})

	node.Get("/a", "Authorization", nodetest.TokenWith(t, nil)).CheckStatus(t, "a token with the secret", 200)
	want := "a jwks_url has given no keys to node " + node.Cluster().Own().Name +
		", so JWTs that need them get a 503: " +
		provider.Addr + " returned invalid keys; must contain a signing key, got none\n"
	if problems != want {
		t.Errorf("got the problems %q, want %q", problems, want)
	}
}

// The other node gets the requests. The two routes have the same label, their path, and its requests must count
// once, not once for each route. The note needs at least five unmatched requests, which are more than
// half of all: here 6 of 11.
func TestUnmatchedRequestsGetANote(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{Sections: `
routes:
  - {path: /a, methods: [GET], respond: {}}
  - {path: /a, methods: [PUT], respond: {}}
`})

	for range 5 {
		nodes[1].Get("/a")
	}
	for range 6 {
		nodes[1].Get("/removed")
	}

	testutil.Eventually(t, "the status has a note, and no problem", func() bool {
		problems, notes := statusOf(t, nodes[0])
		return problems == "" && strings.HasPrefix(notes, "6 of 11 requests match no route")
	})
}

// Nothing listens on port 1. Most requests succeed, so the route's statistics alone would show no problem.
func TestGroupWithoutAWorkingUpstreamIsAProblem(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - name: chat
    path: /chat
    breaker: {failures: 1, failure_ratio: 1, open_ms: 600000}
    upstreams:
      - {url: "${UPSTREAM}"}
      - {url: "http://127.0.0.1:1", if_json: {model: large}}
`)
	post := func(body string) harness.Response {
		return harness.Request(t, "POST", node.URL("/chat"), body, "Content-Type", "application/json")
	}

	post(`{"model": "large"}`).CheckStatus(t, "the model that is down", 502)
	for range 5 {
		post(`{"model": "small"}`).CheckStatus(t, "another model", 200)
	}

	testutil.Eventually(t, "the status names the route and the condition", func() bool {
		problems, _ := statusOf(t, node)
		return strings.Contains(problems, "route chat has no working upstream for requests where model is large")
	})
}
