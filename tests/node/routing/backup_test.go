package routing

import (
	"context"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// When an upstream stops, its backup gets all requests and none is lost. When it restarts, traffic fails back.
func TestBackupUpstreamTakesOverWithoutLosingRequests(t *testing.T) {
	t.Parallel()
	main := harness.StartUpstream(t)
	backup := harness.StartUpstream(t)
	node := harness.Start(t, nodetest.ConfigFile(`
routes:
  - path: "/*"
    upstreams: [{url: "${MAIN}"}, {url: "${BACKUP}", backup: true}]
    retry: {attempts: 1}
    breaker: {open_ms: 100}
`), "MAIN="+main.URL, "BACKUP="+backup.URL)

	ctx, stop := context.WithCancel(t.Context())
	var results harness.Results
	var running sync.WaitGroup
	running.Go(func() { results = harness.Load{URLs: []string{node.URL("/")}, Rate: 200}.Run(ctx) })
	defer running.Wait()
	defer stop()

	// waitUntilOnly waits until one upstream gets 20 requests (an arbitrary streak), and the other one none.
	waitUntilOnly := func(used, other *harness.Upstream) {
		t.Helper()
		testutil.Eventually(t, used.Addr+" gets all requests", func() bool {
			before := other.Count()
			start := used.Count()
			testutil.Eventually(t, used.Addr+" gets requests", func() bool {
				return used.Count() >= start+20 || other.Count() > before
			})
			return other.Count() == before
		})
	}

	waitUntilOnly(main, backup)
	if got := backup.Count(); got != 0 {
		t.Errorf("the backup got %d requests while the upstream worked", got)
	}

	main.Stop()
	waitUntilOnly(backup, main)

	main.Start() // its breaker lets a trial through after open_ms
	waitUntilOnly(main, backup)

	stop()
	running.Wait()
	for i, result := range results {
		if result.Status != 200 {
			t.Errorf("request %d got status %d, %v", i, result.Status, result.Err)
		}
	}
}
