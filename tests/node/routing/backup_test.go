package routing

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// When an upstream stops, its backup gets all requests and none is lost. When it restarts, traffic fails back.
func TestBackupUpstream(t *testing.T) {
	t.Parallel()
	main := harness.StartUpstream(t)
	backup := harness.StartUpstream(t)
	n := harness.Start(t, nodetest.ConfigFile(fmt.Sprintf(
		`routes: [{path: "/*", upstreams: [{url: %q}, {url: %q, backup: true}], retry: {attempts: 1}, breaker: {open_ms: 100}}]`, main.URL, backup.URL)))
	ctx, stop := context.WithCancel(t.Context())
	var results harness.Results
	var running sync.WaitGroup
	running.Go(func() { results = harness.Load{URLs: []string{n.URL("/")}, Rate: 200}.Run(ctx) })
	defer running.Wait()
	defer stop()

	// usesOnly waits until one upstream gets 20 requests, and the other one none.
	usesOnly := func(used, other *harness.Upstream) {
		t.Helper()
		testutil.Eventually(t, used.Addr+" gets all requests", func() bool {
			before := other.Count()
			start := used.Count()
			testutil.Eventually(t, used.Addr+" gets requests", func() bool { return used.Count() >= start+20 || other.Count() > before })
			return other.Count() == before
		})
	}
	usesOnly(main, backup)
	if got := backup.Count(); got != 0 {
		t.Errorf("the backup got %d requests while the upstream worked", got)
	}
	main.Stop()
	usesOnly(backup, main)
	main.Start()
	usesOnly(main, backup)

	stop()
	running.Wait()
	for i, result := range results {
		if result.Status != 200 {
			t.Errorf("request %d got status %d, %v", i, result.Status, result.Err)
		}
	}
}
