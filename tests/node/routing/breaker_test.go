package routing

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestBreakerCanBeSwitchedOff(t *testing.T) {
	t.Parallel()
	// One failure opens this breaker for an hour. failure_ratio only turns off trial requests: on a slow machine, one
	// could pass the open breaker, and get a 502 instead of the 503.
	const on = `
routes: [{path: "/*", upstream: "${UPSTREAM}", breaker: {failures: 1, failure_ratio: 1, open_ms: 3600000}}]`

	for name, off := range map[string]string{
		"in the route": `
routes: [{path: "/*", upstream: "${UPSTREAM}", breaker: off}]`,
		"in another route to the same upstream": `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: /a, upstream: "${UPSTREAM}", breaker: off}`,
		"in the defaults": `
defaults: {breaker: off}
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: /a, redirect: /}`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, upstream := nodetest.Start(t, on)
			upstream.Stop()
			expectBreakerToOpen := func() {
				t.Helper()
				node.Get("/").CheckProblem(t, 502, "upstream-failed")
				node.Get("/").CheckProblem(t, 503, "circuit-open")
			}
			expectBreakerToOpen()

			nodetest.Reload(t, node, nodetest.ConfigFile(off))
			for range 10 { // by default, five failures would open a breaker
				node.Get("/").CheckProblem(t, 502, "upstream-failed")
			}

			// Switched on again, the breaker starts closed.
			nodetest.Reload(t, node, nodetest.ConfigFile(on))
			expectBreakerToOpen()
		})
	}
}
