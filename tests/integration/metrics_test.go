package integration

import (
	"fmt"
	"os"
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
	g := startGateway(t)
	g.updateAllMetrics(t)

	problems, err := promlint.New(strings.NewReader(g.metricsPage(t))).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// The gateway of these tests does not export these metrics. Other tests check them.
const (
	onlyWithTLS        = "gateway_certificate_expiry_timestamp_seconds"
	onlyWithMiddleware = "gateway_middleware_duration_seconds"
)

// docs/reference/metrics.md lists exactly the metrics that exist.
func TestMetricsAreDocumented(t *testing.T) {
	t.Parallel()
	g := startGateway(t)
	g.updateAllMetrics(t)

	text, err := os.ReadFile("../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| `.*").FindAllString(string(text), -1) {
		first, _, _ := strings.Cut(row[1:], "|")
		for _, name := range regexp.MustCompile("`((?:gateway|http)_[a-z0-9_]+)`").FindAllStringSubmatch(first, -1) {
			documented[name[1]] = true
		}
	}

	existing := metricNames(g.metricsPage(t))
	existing[onlyWithTLS] = true
	existing[onlyWithMiddleware] = true

	for name := range existing {
		if !documented[name] && !strings.HasPrefix(name, "go_") && !strings.HasPrefix(name, "process_") {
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
	g := startGateway(t)
	g.updateAllMetrics(t)

	// countSeries sends the requests of some new clients first.
	countSeries := func(round int) int {
		t.Helper()
		for i := range clients {
			id := fmt.Sprintf("x%d-%d", round, i)
			g.Get("/open/"+id, "X-Tenant", id, "X-Forwarded-For", fmt.Sprintf("10.%d.0.%d", round, i))
			g.Get("/"+id, "User-Agent", id, "Traceparent", id)
			g.Get("/users/"+id, "Authorization", bearer(t, id), "X-Tenant", id)
			g.Get("/users/"+id, "X-API-Key", id)
			g.Get("/users/"+id, "Authorization", id)
			harness.Request(t, "OPTIONS", g.URL("/"+id), "",
				"Origin", "https://"+id, "Access-Control-Request-Method", strings.ToUpper(id))
			harness.RequestRaw(t, g.Addr, strings.ToUpper(id)+" /open/1 HTTP/1.1\r\nHost: a\r\n\r\n")
			harness.RequestRaw(t, g.Addr, "GET /open/1 HTTP/1.1\r\nHost: "+id+".example\r\nConnection: close\r\n\r\n")
			harness.RequestRaw(t, g.Addr, "GET http://"+id+"/open/1 HTTP/1.1\r\nHost: a\r\n\r\n")
			harness.RequestRaw(t, g.Addr, id+"\r\n\r\n")
		}
		return len(harness.ParseMetrics(g.metricsPage(t)))
	}

	g.metricsPage(t) // creates the series of /metrics itself
	before := countSeries(1)
	// A busy machine may add a few series, such as one for status 5xx.
	if after := countSeries(2); after >= before+clients {
		t.Errorf("got %d series after %d new clients, and %d before", after, clients, before)
	}
	if line := regexp.MustCompile(`(?i).*x[12]-\d.*`).FindString(g.metricsPage(t)); line != "" {
		t.Errorf("a label has a value that a client sent: %s", line)
	}
}

// A reload removes the series of deleted routes and upstreams. The other series keep their values.
func TestReloadRemovesSeriesOfDeletedRoutes(t *testing.T) {
	t.Parallel()
	g := startGateway(t)
	g.updateAllMetrics(t)
	g.Get("/health")

	deleted := []string{
		`="/dead"`,
		`="127.0.0.1:1"`,
		`="/checked"`,
		`="/stored"`,
		`="` + g.checked + `"`,
		`source="jwks"`,
	}
	for _, label := range deleted {
		testutil.Eventually(t, "there is a series with "+label, func() bool {
			return strings.Contains(g.metricsPage(t), label)
		})
	}
	before := g.Metrics()

	text := strings.Replace(allFeatures, `, jwks_url: "${KEYS}"`, "", 1)
	text, _, _ = strings.Cut(text, `  - {path: "/checked"`)
	g.Replace(text)
	testutil.Eventually(t, "the node has reloaded", func() bool {
		return g.Metrics().Sum("gateway_config_info", `loads="2"`) == 1
	})

	for line := range strings.Lines(g.metricsPage(t)) {
		for _, label := range deleted {
			if strings.Contains(line, label) {
				t.Errorf("a deleted series still exists: %s", line)
			}
		}
	}

	after := g.Metrics()
	for _, label := range []string{`route="/users/*"`, `route="/health"`, `route="unmatched"`, `route="preflight"`} {
		got := after.Sum("http_requests_total", label)
		want := before.Sum("http_requests_total", label)
		if got < want || want == 0 {
			t.Errorf("got http_requests_total{%s} %g after the reload, and %g before", label, got, want)
		}
	}
}
