package compose

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The configuration of Prometheus is valid, and the alert rules pass their own tests in
// deploy/prometheus/rules_test.yml. promtool runs from the pinned image.
func TestAlertRules(t *testing.T) {
	t.Parallel()
	requireDocker(t)
	dir := harness.Path("deploy/prometheus")
	promtool := []string{
		"run", "--rm", "--network", "none", "-v", dir + ":/rules:ro", "-w", "/rules", "--tmpfs", "/tmp",
		"--entrypoint", "promtool", image("prom/prometheus"),
	}
	for _, args := range [][]string{{"check", "config", "prometheus.yml"}, {"test", "rules", "rules_test.yml"}} {
		t.Run(args[1], func(t *testing.T) {
			docker(t, append(promtool, args...)...)
		})
	}
}
