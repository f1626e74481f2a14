package integration

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node keeps its configuration when the file becomes invalid. It reports that in /cluster, in its
// metrics and in its log.
func TestRejectedReloadIsReported(t *testing.T) {
	t.Parallel()
	const file = `server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, builtin: {metrics: admin}}
admin: {port: 0}
routes:
  - path: /a
    upstream: http://127.0.0.1:1
    rate_limit: {rps: %d}
`
	node := harness.Start(t, fmt.Sprintf(file, 5))

	type report struct {
		result      string  // in /cluster
		loads       int     // in /cluster; the start is the first one
		failures    float64 // gateway_config_reload_failures_total
		lastSuccess float64 // gateway_config_last_reload_success
	}
	expectReport := func(want report) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("/cluster shows %q and %d loads", want.result, want.loads), func() bool {
			own := node.Cluster().Own().Config
			return own.Result == want.result && own.Loads == want.loads
		})

		metrics := node.Metrics()
		if got := metrics.Sum("gateway_config_reload_failures_total"); got != want.failures {
			t.Errorf("got %v failed reloads, want %v", got, want.failures)
		}
		if got := metrics.Sum("gateway_config_last_reload_success"); got != want.lastSuccess {
			t.Errorf("got %v as the success of the last reload, want %v", got, want.lastSuccess)
		}
	}

	node.Replace(fmt.Sprintf(file, -1))
	expectReport(report{result: "rejected", loads: 1, failures: 1, lastSuccess: 0})
	const wantError = "routes[0].rate_limit.rps: must be at least 1, got -1 (line 6)"
	nodetest.WaitForLog(t, node, `"level":"error"`, wantError, node.File)

	// A valid file loads again. The counter keeps the earlier failure.
	node.Replace(fmt.Sprintf(file, 6))
	expectReport(report{result: "ok", loads: 2, failures: 1, lastSuccess: 1})
}
