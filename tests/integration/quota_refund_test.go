package integration

import (
	"net/http"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Parallel clients keep trying on all nodes while one upstream is down. They pay only for the other upstream. A request
// that never reaches its upstream is refunded.
func TestOutageUsesNoQuota(t *testing.T) {
	t.Parallel()
	const clients, failuresEach = 6, 25 // 150 failures would use up the small quotas

	tests := []struct{ name, limit string }{
		{"a strict quota", "{name: monthly, quota: 100, per: month}"},
		{"a small quota that is not strict", "{name: monthly, quota: 100, per: month, strict: false}"},
		{"a large quota with write-behind", "{name: monthly, quota: 1000000, per: month, strict: false}"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			config := harness.Config{
				Redis:    harness.StartRedis(t).Addr,
				Upstream: harness.StartUpstream(t).URL,
				Sections: `
global_rate_limit: ` + test.limit + `
routes:
  - {path: /down, upstream: "http://127.0.0.1:1"}
  - {path: /up, upstream: "${UPSTREAM}"}
`,
			}
			nodes := harness.StartCluster(t, 3, config)
			harness.WaitForRedis(t, nodes...)

			var all sync.WaitGroup
			for i := range clients {
				all.Go(func() {
					for range failuresEach {
						nodes[i%len(nodes)].Get("/down")
					}
				})
			}
			all.Wait()

			// The failures must have left room for these requests, which alone are billed.
			served := 0
			for _, node := range nodes {
				if node.Get("/up").Status == http.StatusOK {
					served++
				}
				node.Stop() // reports its usage
			}

			// A new node knows only what Redis has.
			observer := harness.Start(t, config.YAML())
			harness.WaitForRedis(t, observer)

			var state struct{ Used int }
			observer.AdminRequest(http.MethodGet, "/limits/monthly", "").JSON(t, &state)
			if served == 0 || state.Used != served {
				t.Errorf("used %d of the quota for %d served requests", state.Used, served)
			}
		})
	}
}
