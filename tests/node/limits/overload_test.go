package limits

import (
	"net/http"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The nodes without an alarm of their own can only learn their limit from the orders of the coordinator.
func TestAlarmOfOneNodeLimitsTheCluster(t *testing.T) {
	t.Parallel()
	upstream, stalled := harness.StartUpstream(t), make(chan struct{})
	nodes := harness.StartCluster(t, 3, harness.Config{Routes: []string{`path: "/*", upstream: "` + upstream.URL + `", overload: {}`}})
	for range 20 {
		nodes[0].Get("/")
	}
	upstream.Handle(func(http.ResponseWriter, *http.Request) { <-stalled })
	var requests sync.WaitGroup
	defer requests.Wait()
	defer close(stalled)
	for range 10 {
		requests.Go(func() { nodes[0].Get("/") })
	}
	for _, n := range nodes {
		testutil.Eventually(t, "the node has a limit", func() bool { return n.Metrics().Sum("gateway_overload_limit") > 0 })
	}
	testutil.Eventually(t, "another node shows the running requests", func() bool {
		var view struct{ Overload []status.Overload }
		nodes[1].AdminRequest(http.MethodGet, "/cluster", "").JSON(t, &view)
		return len(view.Overload) == 1 && view.Overload[0].Upstream == upstream.Addr && view.Overload[0].Running == 10
	})
}
