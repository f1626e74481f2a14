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

	promtool := []string{
		"run", "--rm", "--network", "none", "--tmpfs", "/tmp",
		"-v", harness.Path("deploy/prometheus") + ":/rules:ro", "-w", "/rules",
		"--entrypoint", "promtool", image("prom/prometheus"),
	}

	// A subtest fails if promtool does.
	t.Run("config", func(t *testing.T) {
		docker(t, append(promtool, "check", "config", "prometheus.yml")...)
	})
	t.Run("rules", func(t *testing.T) {
		docker(t, append(promtool, "test", "rules", "rules_test.yml")...)
	})
}
