package integration

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// allFeatures is a configuration that uses every feature that has metrics of its own.
const allFeatures = `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, max_in_flight: 100, trusted_proxies: ["127.0.0.1/32"]}
admin: {port: 0}
redis: {addrs: ["${REDIS}"], timeout_ms: 1000}
cluster: {bind: "127.0.0.1:0", secret_key: the-key-of-a-cluster-of-one}
otel: {endpoint: "${COLLECTOR}", sample_ratio: 1}
jwt: {secret: "${SECRET}", issuer: api-gateway, audience: [], jwks_url: "${KEYS}"}
api_keys: [{name: billing, hash: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}]
cors: {allow_origins: ["https://a"]}
global_rate_limit: {rps: 100000}
routes:
  - path: "/users/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    retry: {attempts: 2, backoff_ms: 1}
    rate_limit:
      - {key_by: user, rps: 1000}
      - {key_by: ip, rps: 5000}
      - {key_by: "header:X-Tenant", rps: 5000}
      - {key_by: "claim:plan", rps: 5000}
  - path: "/open/*"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: ip, rate: 100000, per: day}]
  - path: /tight
    upstream: "${UPSTREAM}"
    rate_limit:
      - {rate: 1, per: hour, burst: 1}
      - {rate: 1, per: day, shadow: true}
  - path: /checked
    upstream: "${CHECKED}"
    health_check: {path: /health, interval_ms: 1000, timeout_ms: 1000}
  - path: /stored
    upstream: "${UPSTREAM}"
    cache: {}
  - path: /llm
    upstream: "${UPSTREAM}"
    rate_limit: [{rate: 100000, per: day, cost: 100, cost_from: llm_tokens}, {concurrency: 4}]
  - path: /dead
    upstream: http://127.0.0.1:1
    breaker: {failures: 2, failure_ratio: 1, open_ms: 60000} # failure_ratio allows no trials
`

// gateway is a node with [allFeatures].
type gateway struct {
	*harness.Node

	checked string // host:port of the upstream with health checks
}

// startWithAllFeatures starts a node with [allFeatures], and all the services that it needs.
func startWithAllFeatures(t *testing.T) gateway {
	t.Helper()
	jwks := testkeys.JWKS(t, testkeys.JWK(t, testkeys.Private().RSA.Public())) // without a key, the start waits 30 s
	keys := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write(jwks)
	}))
	t.Cleanup(keys.Close)
	checked := harness.StartUpstream(t)

	node := harness.Start(t, allFeatures,
		"REDIS="+harness.StartRedis(t).Addr,
		"COLLECTOR="+startCollector(t).URL,
		"SECRET="+harness.Secret,
		"KEYS="+keys.URL,
		"UPSTREAM="+harness.StartUpstream(t).URL,
		"CHECKED="+checked.URL,
		"LOAD_BALANCER_ADDR="+harness.Start(t, harness.Config{}.YAML()).Addr) // any node answers the probes
	harness.WaitForRedis(t, node)
	nodetest.WaitForLog(t, node, "load balancer is up")
	return gateway{Node: node, checked: checked.Addr}
}

// metricsPage returns the metrics in Prometheus' text format.
func (g gateway) metricsPage(t *testing.T) string {
	t.Helper()
	return g.For(t).MetricsPage("Accept", "text/plain").Body
}

// bearer returns an Authorization header for a user. The claim "plan" is the user as well.
func bearer(t *testing.T, user string) string {
	t.Helper()
	return nodetest.TokenWith(t, map[string]any{"sub": user, "plan": user})
}

// updateAllMetrics sends requests that change every metric.
func (g gateway) updateAllMetrics(t *testing.T) {
	t.Helper()
	expect := func(want int, path string, headers ...string) {
		t.Helper()
		if got := g.Get(path, headers...).Status; got != want {
			t.Errorf("got status %d for %s, want %d", got, path, want)
		}
	}

	expect(200, "/users/1?fail=1", "Authorization", bearer(t, "u")) // the upstream fails once, and the gateway retries
	expect(401, "/users/1")
	expect(401, "/users/1", "X-API-Key", "unknown")
	expect(200, "/open/1")
	expect(200, "/checked")
	expect(200, "/stored")
	expect(200, "/tight")
	expect(429, "/tight")
	expect(502, "/dead")
	expect(502, "/dead")
	expect(503, "/dead") // the breaker is open
	expect(404, "/unknown")

	resp := harness.Request(t, "OPTIONS", g.URL("/open/1"), "",
		"Origin", "https://a", "Access-Control-Request-Method", "GET")
	if resp.Status != http.StatusNoContent {
		t.Errorf("got status %d for a preflight request, want 204", resp.Status)
	}
}
