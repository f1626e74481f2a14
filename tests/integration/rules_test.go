package integration

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// ruleFile is the part of rules.yml that these tests need.
type ruleFile struct {
	Groups []struct {
		Rules []struct{ Record, Alert, Expr string }
	}
}

func readYAML(t *testing.T, path string, into any) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(text, into); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

// Every metric in an alert rule or a dashboard panel exists, or another rule records it.
func TestRulesAndPanelsUseExistingMetrics(t *testing.T) {
	t.Parallel()
	g := startGateway(t)
	g.updateAllMetrics(t)

	existing := map[string]bool{"up": true, onlyWithTLS: true}
	for name := range metricNames(g.metricsPage(t)) {
		existing[name] = true
		existing[name+"_bucket"] = true
		existing[name+"_count"] = true
		existing[name+"_sum"] = true
	}

	var file ruleFile
	readYAML(t, "../../deploy/prometheus/rules.yml", &file)
	queries := map[string]string{} // by the name of the rule or panel
	for _, g := range file.Groups {
		for _, r := range g.Rules {
			existing[r.Record] = true
			queries[r.Record+r.Alert] = r.Expr
		}
	}

	panels, variables := harness.Dashboard(t, "../../deploy/grafana/dashboards/gateway.json")
	for _, p := range append(panels, variables...) {
		queries[p.Title] = strings.Join(p.Queries, " + ")
	}
	if len(queries) < 40 {
		t.Fatalf("found only %d rules and panels", len(queries))
	}

	for title, query := range queries {
		names := selectedMetrics(query)
		if len(names) == 0 {
			t.Errorf("%s selects no metric: %s", title, query)
		}
		for _, name := range names {
			if !existing[name] {
				t.Errorf("%s uses %s, which does not exist", title, name)
			}
		}
	}
}

// selectedMetrics returns the names of the metrics in a PromQL expression.
func selectedMetrics(expr string) []string {
	for _, noise := range []string{
		`"[^"]*"`,
		`\{[^}]*\}`,
		`\[[^\]]*\]`,
		`\b(by|without|on|ignoring)\s*\([^)]*\)`,
		`, *(instance|route)\)`,
	} {
		expr = regexp.MustCompile(noise).ReplaceAllString(expr, " ")
	}

	var names []string
	for _, word := range regexp.MustCompile(`\b[a-zA-Z_:][\w:]*(\s*\()?`).FindAllString(expr, -1) {
		if !strings.HasSuffix(word, "(") && !slices.Contains([]string{"or", "and", "unless", "bool", "offset"}, word) {
			names = append(names, word)
		}
	}
	return names
}

func TestSelectedMetrics(t *testing.T) {
	t.Parallel()
	f := func(expr string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(expr), func(t *testing.T) {
			t.Helper()
			if got := selectedMetrics(expr); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", expr, got, want)
			}
		})
	}

	f(`sum by (a, b) (rate(x_total{job="gateway", c=~"$c"}[5m])) / (sum (y) > 1) or vector(0)`, "x_total", "y")
	f(`histogram_quantile(0.99, sum by (le) (rate(a_bucket[1m]))) > 1e3 and on (x) b:c:d`, "a_bucket", "b:c:d")
	f(`label_values(up{job="gateway"}, instance)`, "up")
}

// rules_test.yml has a case in which each alert fires and one in which it does not. The runbook
// docs/operate/alerts.md describes each alert.
func TestEveryAlertIsTestedAndDocumented(t *testing.T) {
	t.Parallel()
	runbook, err := os.ReadFile("../../docs/operate/alerts.md")
	if err != nil {
		t.Fatal(err)
	}

	var file ruleFile
	readYAML(t, "../../deploy/prometheus/rules.yml", &file)
	var cases struct {
		Tests []struct {
			Alerts []struct {
				Name   string `yaml:"alertname"`
				Alerts []any  `yaml:"exp_alerts"`
			} `yaml:"alert_rule_test"`
			Values []struct{ Expr string } `yaml:"promql_expr_test"`
		}
	}
	readYAML(t, "../../deploy/prometheus/rules_test.yml", &cases)

	fires := map[string]bool{}
	silent := map[string]bool{"": true}
	for _, c := range cases.Tests {
		for _, a := range c.Alerts {
			if len(a.Alerts) > 0 {
				fires[a.Name] = true
			} else {
				silent[a.Name] = true
			}
		}
		for _, v := range c.Values {
			recorded, _, _ := strings.Cut(strings.TrimPrefix(v.Expr, "round("), ",") // values are compared rounded
			fires[recorded] = true
		}
	}

	for _, g := range file.Groups {
		for _, r := range g.Rules {
			if !strings.Contains(string(runbook), r.Alert) {
				t.Errorf("%s is not in docs/operate/alerts.md", r.Alert)
			}
			if !fires[r.Alert+r.Record] || !silent[r.Alert] {
				t.Errorf("%s: a case in which it fires: %t, one in which it does not: %t",
					r.Alert+r.Record, fires[r.Alert+r.Record], silent[r.Alert])
			}
		}
	}
}
