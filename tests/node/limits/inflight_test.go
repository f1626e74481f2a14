package limits

import (
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Requests above max_in_flight are not charged to any rate limit. Built-in endpoints are not counted.
func TestRequestsAboveMaxInFlightAreRejectedForFree(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes: [{path: "/slow", upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}}]
`, "max_in_flight: 1")
	release := nodetest.HoldRequest(t, node, upstream, "/slow") // fills the node, and takes the first token

	// If these were charged, they would use up the one token that is left.
	for range 3 {
		resp := node.Get("/slow")
		resp.CheckProblem(t, 503, "overloaded")
		nodetest.CheckHeaders(t, "the 503", resp.Header, map[string]string{"Retry-After": "1", "X-RateLimit-Limit": ""})
	}
	node.Get("/health").CheckStatus(t, "/health", 200)

	// The second token of the burst is still there.
	release().CheckStatus(t, "the first request", 200)
	node.Get("/slow").CheckStatus(t, "the last request", 200)
	if got := node.Metrics().Sum("gateway_inflight_rejected_total"); got != 3 {
		t.Errorf("%g rejected requests are counted, want 3", got)
	}
}

// The request that began before the reload fills the new max_in_flight of 1.
func TestInFlightCountSurvivesReload(t *testing.T) {
	t.Parallel()
	const routes = `routes: [{path: "/slow", upstream: "${UPSTREAM}"}]`
	node, upstream := nodetest.Start(t, routes, "max_in_flight: 2")
	defer nodetest.HoldRequest(t, node, upstream, "/slow")()

	nodetest.Reload(t, node, nodetest.ConfigFile(routes, "max_in_flight: 1"))

	node.Get("/slow").CheckProblem(t, 503, "overloaded")
}

// One request holds the only connection. max_per_client is 2, or the next request would get that limit's 429 instead.
func TestNoFreeUpstreamConnectionReturns503(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes: [{path: "/slow", upstream: "${UPSTREAM}", connections: {max: 1, max_per_client: 2, wait_ms: 0}}]
`)
	defer nodetest.HoldRequest(t, node, upstream, "/slow")()

	resp := node.Get("/slow")

	if got := resp.Header.Get("Retry-After"); got != "1" {
		t.Errorf("Retry-After is %q, want 1", got)
	}
	resp.CheckProblem(t, 503, "no-upstream")
}

// Clients behind a NAT share an address, so operators lift the limits for one client. Each limit and timeout on the way
// must cope with the word "unlimited". By default, a client would get a quarter of max_in_flight, which is 1 here.
func TestOneClientGetsAllOfMaxInFlightIfTheRestIsUnlimited(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /slow
    upstream: "${UPSTREAM}"
    timeout_ms: unlimited
    idle_timeout_ms: unlimited
    max_body_bytes: unlimited
    retry: {attempts: 1, try_timeout_ms: unlimited}
    connections: {max: unlimited, max_per_client: unlimited}
`,
		"max_in_flight: 4, max_in_flight_per_client: unlimited, max_connections_per_client: unlimited",
		"read_timeout_ms: unlimited, write_timeout_ms: unlimited, idle_timeout_ms: unlimited")

	for range 3 {
		defer nodetest.HoldRequest(t, node, upstream, "/slow")()
	}

	node.Get("/slow").CheckStatus(t, "the fourth request of a client", 200)
}

// A backend that misses try_timeout_ms has failed, even if the request itself has time left.
func TestShortTryTimeoutOpensTheBreaker(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    timeout_ms: unlimited
    retry: {try_timeout_ms: 20}
    breaker: {failures: 1, open_ms: 600000}
`)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })

	node.Get("/a").CheckStatus(t, "the request that times out", 504)
	node.Get("/a").CheckStatus(t, "the next one, at the open breaker", 503)
}

// Behind a load balancer, nothing else limits a client. By default it gets a quarter of max_in_flight, which is 1 here.
func TestOneClientGetsOnlyItsShareOfMaxInFlight(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes: [{path: "/slow", upstream: "${UPSTREAM}", auth_required: false}]`,
		"max_in_flight: 4", `trusted_proxies: ["127.0.0.1/32"]`)
	alice := []string{"X-Forwarded-For", "192.0.2.1"}
	bob := []string{"X-Forwarded-For", "192.0.2.2"}
	release := nodetest.HoldRequest(t, node, upstream, "/slow", alice...)

	resp := node.Get("/slow", alice...)
	resp.CheckProblem(t, 429, "too-many-connections")
	nodetest.CheckHeaders(t, "the 429", resp.Header, map[string]string{"Retry-After": "1"})
	if got := node.Metrics().Sum("gateway_client_limit_rejected_total", `limit="max_in_flight_per_client"`); got != 1 {
		t.Errorf("%g rejected requests are counted, want 1", got)
	}
	node.Get("/slow", bob...).CheckStatus(t, "another client", 200)

	release()
	node.Get("/slow", alice...).CheckStatus(t, "after the request has ended", 200)

	// Requests without a forwarded address are only subject to the node's limit.
	defer nodetest.HoldRequest(t, node, upstream, "/slow")()
	node.Get("/slow").CheckStatus(t, "a second request of an unknown client", 200)
}
