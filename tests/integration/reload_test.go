package integration

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node keeps its configuration when the file becomes invalid. It reports that in /cluster, in its
// metrics and in its log.
func TestRejectedReloadIsReported(t *testing.T) {
	t.Parallel()
	config := func(rate string) string {
		route := `path: "/a", upstream: "http://127.0.0.1:1", rate_limit: {rps: ` + rate + `}`
		return harness.Config{Routes: []string{route}}.YAML()
	}
	n := harness.Start(t, config("5"))

	check := func(rate, result string, loads int, rejected, success float64) {
		t.Helper()
		n.Replace(config(rate))
		testutil.Eventually(t, "the reload with rate "+rate+" is "+result, func() bool {
			own := n.Cluster().Own().Config
			return own.Result == result && own.Loads == loads
		})

		m := n.Metrics()
		gotRejected := m.Sum("gateway_config_reload_failures_total")
		gotSuccess := m.Sum("gateway_config_last_reload_success")
		if gotRejected != rejected || gotSuccess != success {
			t.Errorf("got %v rejected reloads and last success %v, want %v and %v",
				gotRejected, gotSuccess, rejected, success)
		}
	}

	check("-1", "rejected", 1, 1, 0)
	testutil.Eventually(t, "the log names the file, the value and the line", func() bool {
		const want = "routes[0].rate_limit.rps: must be at least 1, got -1 (line 6)"
		return n.Log.Line(`"level":"error"`, want, n.File) != ""
	})

	check("6", "ok", 2, 1, 1)
}
