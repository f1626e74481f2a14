package integration

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The rules are those of `promtool check metrics`.
func TestMetricsFollowPrometheusConventions(t *testing.T) {
	t.Parallel()
	node := startWithAllFeatures(t)
	node.updateAllMetrics(t)

	problems, err := promlint.New(strings.NewReader(node.metricsPage(t))).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// The gateway of these tests does not export these metrics. Other tests check them.
const (
	certificateExpiry  = "gateway_certificate_expiry_timestamp_seconds"
	certificateStart   = "gateway_certificate_not_before_timestamp_seconds"
	onlyWithMiddleware = "gateway_middleware_duration_seconds"
)

// docs/reference/metrics.md lists exactly the metrics that exist.
func TestMetricsAreDocumented(t *testing.T) {
	t.Parallel()
	node := startWithAllFeatures(t)
	node.updateAllMetrics(t)

	// The first column of each table has the names, as code spans.
	documented := map[string]bool{}
	for _, cell := range captures("(?m)^\\| (`[^|\n]*)", readFile(t, "../../docs/reference/metrics.md")) {
		for _, name := range captures("`((?:gateway|http)_[a-z0-9_]+)`", cell) {
			documented[name] = true
		}
	}

	existing := metricNames(node.metricsPage(t))
	// These exist, but not on this node.
	existing[certificateExpiry] = true
	existing[certificateStart] = true
	existing[onlyWithMiddleware] = true

	for name := range existing {
		isOfRuntime := strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_")
		if !documented[name] && !isOfRuntime {
			t.Errorf("%s is not documented", name)
		}
	}
	for name := range documented {
		if !existing[name] {
			t.Errorf("%s is documented but does not exist", name)
		}
	}
}

// metricNames returns the names in the TYPE lines of a metrics page.
func metricNames(page string) map[string]bool {
	names := map[string]bool{}
	for _, line := range regexp.MustCompile(`(?m)^# TYPE (\S+)`).FindAllStringSubmatch(page, -1) {
		names[line[1]] = true
	}
	return names
}

// Clients cannot create series: not with methods, hosts, paths, users, keys, tenants or addresses.
func TestSeriesDoNotGrowWithClients(t *testing.T) {
	t.Parallel()
	const clients = 20
	node := startWithAllFeatures(t)
	node.updateAllMetrics(t)

	// countSeriesAfter lets 20 new clients put their ID, such as x1-7, into every part of a request. It returns the
	// number of series afterwards.
	countSeriesAfter := func(round int) int {
		t.Helper()
		for i := range clients {
			id := fmt.Sprintf("x%d-%d", round, i)
			node.Get("/open/"+id, "X-Tenant", id, "X-Forwarded-For", fmt.Sprintf("10.%d.0.%d", round, i))
			node.Get("/"+id, "User-Agent", id, "Traceparent", id)
			node.Get("/users/"+id, "Authorization", bearer(t, id), "X-Tenant", id)
			node.Get("/users/"+id, "X-API-Key", id)
			node.Get("/users/"+id, "Authorization", id)
			harness.Request(t, "OPTIONS", node.URL("/"+id), "",
				"Origin", "https://"+id, "Access-Control-Request-Method", strings.ToUpper(id))

			for _, request := range []string{
				strings.ToUpper(id) + " /open/1 HTTP/1.1\r\nHost: a\r\n\r\n",
				"GET /open/1 HTTP/1.1\r\nHost: " + id + ".example\r\nConnection: close\r\n\r\n",
				"GET http://" + id + "/open/1 HTTP/1.1\r\nHost: a\r\n\r\n",
				id + "\r\n\r\n",
			} {
				harness.RequestRaw(t, node.Addr, request)
			}
		}
		return len(harness.ParseMetrics(node.metricsPage(t)))
	}

	node.metricsPage(t)           // creates the series of /metrics itself
	before := countSeriesAfter(1) // creates the series that such requests need, whoever sends them
	after := countSeriesAfter(2)

	// A busy machine may add a few series, such as one for status 5xx, but not one for each client.
	if after >= before+clients {
		t.Errorf("got %d series after %d new clients, and %d before", after, clients, before)
	}
	if line := regexp.MustCompile(`(?i).*x[12]-\d.*`).FindString(node.metricsPage(t)); line != "" {
		t.Errorf("a label has a value that a client sent: %s", line)
	}
}

// A reload removes the series of deleted routes and upstreams. The other series keep their values.
func TestReloadRemovesSeriesOfDeletedRoutes(t *testing.T) {
	t.Parallel()
	node := startWithAllFeatures(t)
	node.updateAllMetrics(t)
	node.Get("/health") // creates a series that must survive

	deleted := []string{
		`="/dead"`,
		`="127.0.0.1:1"`, // the upstream of /dead
		`="/checked"`,
		`="/stored"`,
		`="` + node.checked + `"`, // the upstream of /checked
		`source="jwks"`,
	}
	for _, label := range deleted {
		testutil.Eventually(t, "there is a series with "+label, func() bool {
			return strings.Contains(node.metricsPage(t), label)
		})
	}
	before := node.Metrics()

	// The new file lacks the JWKS and the last three routes: /checked, /stored and /dead.
	text := strings.Replace(allFeatures, `, jwks_url: "${KEYS}"`, "", 1)
	text, _, _ = strings.Cut(text, "  - path: /checked")
	node.Replace(text)
	testutil.Eventually(t, "the node has reloaded", func() bool {
		return node.Metrics().Sum("gateway_config_info", `loads="2"`) == 1 // the start is the first load
	})

	for line := range strings.Lines(node.metricsPage(t)) {
		for _, label := range deleted {
			if strings.Contains(line, label) {
				t.Errorf("a deleted series still exists: %s", line)
			}
		}
	}

	// The counters of a remaining route and of the built-in ones were above 0, and have not been reset.
	after := node.Metrics()
	for _, label := range []string{`route="/users/*"`, `route="/health"`, `route="unmatched"`, `route="preflight"`} {
		got := after.Sum("http_requests_total", label)
		want := before.Sum("http_requests_total", label)
		if got < want || want == 0 {
			t.Errorf("got http_requests_total{%s} %g after the reload, and %g before", label, got, want)
		}
	}
}
