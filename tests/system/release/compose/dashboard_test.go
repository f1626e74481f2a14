package compose

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testDashboard checks that each panel of the Grafana dashboard shows data of a cluster whose Redis and
// upstreams fail. Redis does not come back.
func (s *stack) testDashboard(t *testing.T) {
	load := harness.Load{Rate: 60, Token: harness.Token(t, "ann")}
	// These succeed, exceed a rate limit, are retried, and open a breaker.
	for _, path := range []string{"/api/users/x", "/api/public/x", "/flaky/x?status=503", "/dead"} {
		load.URLs = append(load.URLs, s.URL+path)
	}

	during(t, load, func() {
		s.waitForData(t, "decisions of Redis", `rate(gateway_limiter_decisions_total{source="redis"}[10s]) > 0`)

		// The metrics follow the conventions of Prometheus.
		const lint = "wget -qO- http://gateway:8080/metrics | promtool check metrics && echo passed"
		if out := s.exec("prometheus", lint); out != "passed" {
			t.Errorf("promtool check metrics: %s", out)
		}

		docker(t, "kill", s.containers("redis")[0])

		panels, _ := harness.Dashboard(t, harness.Path("deploy/grafana/dashboards/gateway.json"))
		if len(panels) < 30 { // a rough number: the loop below must not be empty
			t.Fatalf("the dashboard has %d panels, want at least 30", len(panels))
		}
		variables := strings.NewReplacer( // which Grafana would fill in
			"$__rate_interval", "10s",
			"$__interval", "5s",
			"$instance", ".*",
			"$route", ".*")
		for _, panel := range panels {
			for _, query := range panel.Queries {
				// At any time in the last hour: some panels only show what has just happened, such as a reload.
				s.waitForData(t, panel.Title, "max_over_time(("+variables.Replace(query)+")[1h:5s])")
			}
		}

		// A panel also has data if it only shows zeros, so look for the failures themselves.
		for what, query := range map[string]string{
			"local limits":              `gateway_limiter_mode{mode="local"} == 1`,
			"decisions without Redis":   `rate(gateway_limiter_decisions_total{source="local"}[10s]) > 0`,
			"an open circuit breaker":   `gateway_breaker_state >= 2`, // 2 is half open, and 3 open
			"retries":                   `rate(gateway_upstream_retries_total[30s]) > 0`,
			"traces that were dropped":  `rate(gateway_trace_spans_dropped_total[30s]) > 0`, // Jaeger is not started
			"an alert":                  `ALERTS{alertname="GatewayRedisLost"}`,
			"a recorded rate of routes": `route:http_requests:rate1m > 0`,
		} {
			s.waitForData(t, what, query)
		}
	})

	// Exemplars link the latency to traces.
	if !s.hasExemplars(t, "http_request_duration_seconds_bucket") {
		t.Error("Prometheus has no exemplar of the latency")
	}
	// 15 is a rough number, which only shows that Prometheus has loaded rules.yml.
	if failed, total := s.failedRules(t); len(failed) > 0 || total < 15 {
		t.Errorf("%d rules, want at least 15; these fail: %q", total, failed)
	}
}

// waitForData waits until a query has a result in Prometheus. what names it in the failure.
func (s *stack) waitForData(t *testing.T, what, query string) {
	t.Helper()
	testutil.Eventually(t, what+" in Prometheus: "+query, func() bool { return len(s.query(t, query)) > 0 })
}
