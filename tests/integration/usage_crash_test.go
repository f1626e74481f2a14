package integration

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node is killed right after it has served some requests, and while others are at the upstream. With the default
// settings of a quota of any size, the bill has every request that the upstream has counted.
func TestBillEqualsTheUpstreamsCountAcrossACrash(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "bills across a crash")

	for _, quota := range []string{"1000", "1000000", "unlimited"} {
		t.Run(quota, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			counted := map[string]int{} // by customer
			held := make(chan struct{})

			upstream := harness.StartUpstream(t)
			upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
				mu.Lock()
				counted[r.Header.Get("X-Customer")]++
				mu.Unlock()

				if r.URL.Path == "/held" {
					close(held)
					<-r.Context().Done()
				}
			})

			config := nodeConfig(harness.StartRedis(t).Addr, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: calls, key_by: "header:X-Customer", quota: `+quota+`, per: month}`)
			config.Upstream = upstream.URL
			nodes := harness.StartProcesses(t, 2, config)
			harness.WaitForRedis(t, nodes...)
			victim, survivor := nodes[0], nodes[1]

			var client sync.WaitGroup
			client.Go(func() {
				inFlight := harness.Client{Timeout: testutil.Timeout}
				_, _ = inFlight.Send(t.Context(), http.MethodGet, victim.URL("/held"), "", "X-Customer", "waiting")
			})
			<-held
			for i := range 50 {
				victim.Get("/a", "X-Customer", fmt.Sprint("customer", i%5)).CheckStatus(t, "a request", http.StatusOK)
			}
			victim.Kill()
			client.Wait()

			mu.Lock()
			defer mu.Unlock()
			if got := listUsage(t, survivor, "top=all").counts(); !maps.Equal(got, counted) {
				t.Errorf("the bill is %v, want what the upstream has counted: %v", got, counted)
			}
		})
	}
}

// A strict quota loses nothing in a crash while Redis works, so the export must not warn.
func TestCrashLeavesNoWarningOnTheBill(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, harness.StartRedis(t))

	shop.serve60Requests()
	for _, node := range shop.nodes {
		node.Kill()
	}
	shop.start()

	shop.expectBill(120, noWarning)
}

// startSingleSeller is like [startSeller], with one node. start starts it again, with the same state file.
func startSingleSeller(t *testing.T) (shop *seller, start func()) {
	t.Helper()
	shop = newSeller(t, harness.StartRedis(t))
	file := filepath.Join(t.TempDir(), "gateway.yaml")
	writeFile(t, file, shop.config.YAML())

	start = func() {
		node := harness.StartProgram(t, os.Args[0], file)
		node.Token = shop.config.Token
		shop.nodes = []*harness.Node{node}
	}

	start()
	shop.serve60Requests()
	shop.expectBill(60, noWarning)
	return shop, start
}

// The only node serves 60 requests without Redis, and is killed before it can report them. No other node can tell of
// that, so the warning comes from its disk. How many of the requests that has depends on the time of the last save.
func TestExportWarnsOfACrashInAnOutage(t *testing.T) {
	t.Parallel()
	shop, start := startSingleSeller(t)

	shop.cutOffRedis()
	shop.serve60Requests()
	nodetest.WaitForLog(t, shop.nodes[0], "limiter: saved which periods have usage that redis lacks")
	shop.nodes[0].Kill()

	shop.relay.Open()
	start()

	list := shop.list(shop.nodes[0], "current")
	expectContains(t, "the warning", list.Warning, notReported)
	for _, caller := range list.Callers {
		if caller.Used > 2 {
			t.Errorf("got %+v, want at most the 2 requests that were served", caller)
		}
	}
}

func TestRestartsInAnOutageLoseNoUsage(t *testing.T) {
	t.Parallel()
	shop, start := startSingleSeller(t)

	shop.cutOffRedis()
	for range 2 {
		shop.serve60Requests()
		shop.stop()
		start()
	}

	shop.relay.Open()
	nodetest.WaitForLog(t, shop.nodes[0], "limiter: sent the usage in the state file to redis")
	shop.expectBill(180, noWarning)

	shop.stop()
	start()
	shop.expectBill(180, noWarning)
}
