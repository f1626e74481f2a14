package integration

import (
	"fmt"
	"net/http"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Parallel clients keep trying on all nodes while one upstream is down. They pay only for the other upstream.
func TestOutageUsesNoQuota(t *testing.T) {
	t.Parallel()
	const clients, failuresEach = 6, 25
	// The last quota uses write-behind.
	for _, limit := range []string{"quota: 100", "quota: 100, strict: false", "quota: 1000000"} {
		t.Run(limit, func(t *testing.T) {
			config := harness.Config{
				Redis:  harness.StartRedis(t).Addr,
				Global: "name: monthly, " + limit + ", per: month",
				Routes: []string{
					`path: /down, upstream: "http://127.0.0.1:1"`,
					fmt.Sprintf("path: /up, upstream: %q", harness.StartUpstream(t).URL),
				},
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

			served := 0
			for _, n := range nodes {
				if n.Get("/up").Status == http.StatusOK {
					served++
				}
				n.Stop() // reports its usage
			}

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
