package limits

import (
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Requests above max_in_flight are not charged to any rate limit. Built-in endpoints are not counted.
func TestMaxInFlight(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/slow", upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}}]`, "max_in_flight: 1")
	release := nodetest.HoldRequest(t, n, upstream, "/slow")
	for range 3 {
		resp := n.Get("/slow")
		if resp.Header.Get("Retry-After") != "1" || resp.Header.Get("X-Ratelimit-Limit") != "" {
			t.Errorf("the 503 has the headers %v", resp.Header)
		}
		resp.CheckProblem(t, 503, "overloaded")
	}
	if got := n.Get("/health").Status; got != 200 {
		t.Errorf("/health has status %d", got)
	}
	if got := release().Status; got != 200 {
		t.Errorf("status %d for the first request", got)
	}
	if got := n.Get("/slow").Status; got != 200 {
		t.Errorf("status %d for the last request", got)
	}
	if got := n.Metrics().Sum("gateway_inflight_rejected_total"); got != 3 {
		t.Errorf("%g rejected requests are counted, want 3", got)
	}
}

func TestInFlightCountSurvivesReload(t *testing.T) {
	t.Parallel()
	const routes = `routes: [{path: "/slow", upstream: "${UPSTREAM}"}]`
	n, upstream := nodetest.Start(t, routes, "max_in_flight: 2")
	defer nodetest.HoldRequest(t, n, upstream, "/slow")()
	nodetest.Reload(t, n, nodetest.ConfigFile(routes, "max_in_flight: 1"))
	n.Get("/slow").CheckProblem(t, 503, "overloaded")
}

func TestNoFreeUpstreamConnectionReturns503(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/slow", upstream: "${UPSTREAM}", connections: {max: 1, max_per_client: 2, wait_ms: 0}}]`)
	defer nodetest.HoldRequest(t, n, upstream, "/slow")()
	resp := n.Get("/slow")
	if got := resp.Header.Get("Retry-After"); got != "1" {
		t.Errorf("Retry-After is %q", got)
	}
	resp.CheckProblem(t, 503, "no-upstream")
}

// Behind a load balancer, nothing else limits a client. Requests without a forwarded address are only subject to the
// node's limit.
// Clients behind a NAT share an address. Each limit and timeout on the way must cope with the word.
func TestUnlimited(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/slow", upstream: "${UPSTREAM}", timeout_ms: unlimited, idle_timeout_ms: unlimited,
  max_body_bytes: unlimited, retry: {attempts: 1, try_timeout_ms: unlimited}, connections: {max: unlimited, max_per_client: unlimited}}]`,
		"max_in_flight: 4, max_in_flight_per_client: unlimited, max_connections_per_client: unlimited",
		"read_timeout_ms: unlimited, write_timeout_ms: unlimited, idle_timeout_ms: unlimited")
	for range 3 {
		defer nodetest.HoldRequest(t, n, upstream, "/slow")()
	}
	if got := n.Get("/slow").Status; got != 200 {
		t.Errorf("the fourth request of a client: status %d, want 200", got)
	}
}

// A try that is short because the configuration says so counts against the backend, however long timeout_ms is.
func TestShortTryTimeoutOpensTheBreaker(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", timeout_ms: unlimited, retry: {try_timeout_ms: 20},
  breaker: {failures: 1, open_ms: 600000}}]`)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	if first, second := n.Get("/a").Status, n.Get("/a").Status; first != 504 || second != 503 {
		t.Errorf("got %d and %d, want 504 and 503", first, second)
	}
}

func TestMaxInFlightPerClient(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes: [{path: "/slow", upstream: "${UPSTREAM}", auth_required: false}]`, "max_in_flight: 4", `trusted_proxies: ["127.0.0.1/32"]`)
	alice := []string{"X-Forwarded-For", "192.0.2.1"}
	bob := []string{"X-Forwarded-For", "192.0.2.2"}
	release := nodetest.HoldRequest(t, n, upstream, "/slow", alice...)
	resp := n.Get("/slow", alice...)
	if got := resp.Header.Get("Retry-After"); got != "1" {
		t.Errorf("Retry-After is %q", got)
	}
	resp.CheckProblem(t, 429, "too-many-connections")
	if got := n.Metrics().Sum("gateway_client_limit_rejected_total", `limit="max_in_flight_per_client"`); got != 1 {
		t.Errorf("%g rejected requests are counted, want 1", got)
	}
	expectAdmitted := func(name string, headers ...string) {
		t.Helper()
		if got := n.Get("/slow", headers...).Status; got != 200 {
			t.Errorf("%s: status %d, want 200", name, got)
		}
	}
	expectAdmitted("another client", bob...)
	release()
	expectAdmitted("after the request has ended", alice...)
	defer nodetest.HoldRequest(t, n, upstream, "/slow")()
	expectAdmitted("a second request of an unknown client")
}
