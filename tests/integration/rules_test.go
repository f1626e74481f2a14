package integration

import (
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

// readYAML decodes a file.
func readYAML(t *testing.T, path string, into any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(readFile(t, path)), into); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

// Every metric in an alert rule or a dashboard panel exists, or another rule records it.
func TestRulesAndPanelsUseExistingMetrics(t *testing.T) {
	t.Parallel()
	node := startWithAllFeatures(t)
	node.updateAllMetrics(t)

	// Prometheus itself adds "up".
	existing := map[string]bool{"up": true, certificateExpiry: true, certificateStart: true}
	for name := range metricNames(node.metricsPage(t)) {
		existing[name] = true
		existing[name+"_bucket"] = true // the series of a histogram; allowed for any name
		existing[name+"_count"] = true
		existing[name+"_sum"] = true
	}

	var file ruleFile
	readYAML(t, "../../deploy/prometheus/rules.yml", &file)
	queries := map[string]string{} // by the name of the rule or panel
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			existing[rule.Record] = true
			queries[rule.Record+rule.Alert] = rule.Expr // a rule has only one of these names
		}
	}

	panels, variables := harness.Dashboard(t, "../../deploy/grafana/dashboards/gateway.json")
	for _, panel := range append(panels, variables...) {
		queries[panel.Title] = strings.Join(panel.Queries, " + ")
	}
	if len(queries) < 40 { // an arbitrary minimum
		t.Fatalf("found only %d rules and panels, so the files were not read correctly", len(queries))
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

// The test above would miss a metric that its helper overlooks.
func TestSelectedMetricsIgnoresLabelsAndFunctions(t *testing.T) {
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

// rules_test.yml has a case in which each alert fires and one in which it does not, and it checks a value of each
// recording rule. The runbook docs/operate/monitoring.md describes each alert.
func TestEveryAlertIsTestedAndDocumented(t *testing.T) {
	t.Parallel()
	runbook := readFile(t, "../../docs/operate/monitoring.md")

	var rules ruleFile
	readYAML(t, "../../deploy/prometheus/rules.yml", &rules)

	var cases struct {
		Tests []struct {
			Alerts []struct {
				Name     string `yaml:"alertname"`
				Expected []any  `yaml:"exp_alerts"`
			} `yaml:"alert_rule_test"`
			Values []struct{ Expr string } `yaml:"promql_expr_test"`
		}
	}
	readYAML(t, "../../deploy/prometheus/rules_test.yml", &cases)

	// Collect what the cases cover, by the name of the rule.
	fires := map[string]bool{}
	staysSilent := map[string]bool{}
	hasValue := map[string]bool{}
	for _, test := range cases.Tests {
		for _, alert := range test.Alerts {
			if len(alert.Expected) > 0 {
				fires[alert.Name] = true
			} else {
				staysSilent[alert.Name] = true
			}
		}
		for _, value := range test.Values {
			name, _, _ := strings.Cut(strings.TrimPrefix(value.Expr, "round("), ",") // values are compared rounded
			hasValue[name] = true
		}
	}

	for _, group := range rules.Groups {
		for _, rule := range group.Rules {
			if rule.Alert == "" {
				if !hasValue[rule.Record] {
					t.Errorf("no case checks the value of %s", rule.Record)
				}
				continue
			}

			if !strings.Contains(runbook, rule.Alert) {
				t.Errorf("%s is not in docs/operate/monitoring.md", rule.Alert)
			}
			if !fires[rule.Alert] {
				t.Errorf("%s has no case in which it fires", rule.Alert)
			}
			if !staysSilent[rule.Alert] {
				t.Errorf("%s has no case in which it does not fire", rule.Alert)
			}
		}
	}
}
