package routing

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestBreakerCanBeSwitchedOff(t *testing.T) {
	t.Parallel()
	// Without failure_ratio, a request that comes a second late would be a trial.
	const on = `routes: [{path: "/*", upstream: "${UPSTREAM}", breaker: {failures: 1, failure_ratio: 1, open_ms: 3600000}}]`
	for name, off := range map[string]string{
		"in the route":     `routes: [{path: "/*", upstream: "${UPSTREAM}", breaker: off}]`,
		"in another route": `routes: [{path: "/*", upstream: "${UPSTREAM}"}, {path: /a, upstream: "${UPSTREAM}", breaker: off}]`,
		"in the defaults":  "defaults: {breaker: off}\n" + `routes: [{path: "/*", upstream: "${UPSTREAM}"}, {path: /a, redirect: /}]`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, upstream := nodetest.Start(t, on)
			upstream.Stop()
			opens := func() {
				t.Helper()
				n.Get("/").CheckProblem(t, 502, "upstream-failed")
				n.Get("/").CheckProblem(t, 503, "circuit-open")
			}
			opens()

			nodetest.Reload(t, n, nodetest.ConfigFile(off))
			for range 10 {
				n.Get("/").CheckProblem(t, 502, "upstream-failed")
			}

			nodetest.Reload(t, n, nodetest.ConfigFile(on))
			opens()
		})
	}
}
