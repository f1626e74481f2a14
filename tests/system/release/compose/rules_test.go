package compose

import (
	"os/exec"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// The configuration of Prometheus is valid, and the alert rules pass their own tests in
// deploy/prometheus/rules_test.yml. If promtool is not installed, it runs from the Prometheus image.
func TestAlertRules(t *testing.T) {
	t.Parallel()
	dir := harness.Path("deploy/prometheus")
	promtool := []string{"promtool"}
	if _, err := exec.LookPath("promtool"); err != nil {
		if reason := missing(); reason != "" {
			harness.NotRun(t, "alert rules", "no promtool, "+reason)
		}
		promtool = []string{"docker", "run", "--rm", "--network", "none", "-v", dir + ":/rules:ro", "-w", "/rules", "--entrypoint", "promtool", image("prom/prometheus")}
	}
	for _, args := range [][]string{{"check", "config", "prometheus.yml"}, {"test", "rules", "rules_test.yml"}} {
		t.Run(args[1], func(t *testing.T) {
			cmd := exec.Command(promtool[0], append(promtool[1:], args...)...)
			cmd.Dir = dir
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("promtool %v: %v\n%s", args, err, out)
			}
		})
	}
}
