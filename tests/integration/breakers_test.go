package integration

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// How many requests a failing backend costs, and how many probes it receives, depends on time. The
// simulation in package breaker checks these numbers. Here real nodes exchange real messages.

const (
	threshold = 5         // failures that open the breaker of one node
	forever   = 3_600_000 // ms that a breaker stays open, so that no probe disturbs a test
)

// startBreakers starts three nodes in front of one upstream. The breaker of a node opens after [threshold] failures,
// and stays open for openMS. After that time, a node probes the upstream. A node that hears of a peer's open breaker
// shows its own as "suspect".
func startBreakers(t *testing.T, openMS int) (*harness.Upstream, []*harness.Node) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	return upstream, harness.StartCluster(t, 3, harness.Config{
		Token:    adminToken,
		Upstream: upstream.URL,
		Sections: fmt.Sprintf(`
routes:
  - path: "/*"
    upstream: ${UPSTREAM}
    breaker: {failures: %d, open_ms: %d}
`, threshold, openMS),
	})
}

// waitForBreakers waits until the nodes show this state for the upstream.
func waitForBreakers(t *testing.T, upstream *harness.Upstream, state string, nodes ...*harness.Node) {
	t.Helper()
	for _, node := range nodes {
		testutil.Eventually(t, node.Addr+" has the breaker "+state, func() bool {
			return node.Cluster().Breaker(upstream.Addr).State == state
		})
	}
}

// requestExpecting sends one request through a node, and checks its status.
func requestExpecting(t *testing.T, node *harness.Node, want int) {
	t.Helper()
	if status := node.Get("/").Status; status != want {
		t.Errorf("%s responds %d, want %d", node.Addr, status, want)
	}
}

// When the breaker of one node opens, the next failure on any other node opens its breaker too.
func TestOpenBreakerMakesPeersOpenSooner(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, forever)

	// Only the first node sees the failures. The others learn of them by gossip.
	upstream.Fail("status=503")
	for range threshold {
		requestExpecting(t, nodes[0], http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "open", nodes[0])
	waitForBreakers(t, upstream, "suspect", nodes[1:]...)
	by := nodes[1].Cluster().Breaker(upstream.Addr).By
	if !slices.Equal(by, []string{nodes[0].Cluster().Self}) {
		t.Errorf("opened by %v, want the first node", by)
	}

	// One failure each is enough for the others.
	for _, node := range nodes[1:] {
		requestExpecting(t, node, http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "open", nodes...)

	// These requests no longer reach the upstream. Their 503 comes from the gateway.
	for _, node := range nodes {
		requestExpecting(t, node, http.StatusServiceUnavailable)
	}
	want := threshold + 2 // and one from each other node
	if got := upstream.Count(); got != want {
		t.Errorf("the upstream received %d requests, want %d", got, want)
	}
}

// A node that cannot reach the upstream opens only its own breaker, even if the others see an
// occasional error.
func TestIsolatedNodeCannotOpenBreakersForAll(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, forever)
	isolated := nodes[2]
	healthy := nodes[:2]

	// The upstream fails all requests of the isolated node, and one more request whenever failOnce is set.
	var failOnce atomic.Bool
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Host") == isolated.Addr || failOnce.Swap(false) {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})

	for range threshold {
		requestExpecting(t, isolated, http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "suspect", healthy...)

	// After a success of its own, a node no longer opens its breaker at the first failure.
	for _, node := range healthy {
		requestExpecting(t, node, http.StatusOK)
		failOnce.Store(true)
		requestExpecting(t, node, http.StatusServiceUnavailable)
		for range 2 * threshold { // any number would do: all are served, so the breaker has stayed closed
			requestExpecting(t, node, http.StatusOK)
		}
	}

	// The successes of the others have not closed the breaker of the isolated node.
	requestExpecting(t, isolated, http.StatusServiceUnavailable)
	waitForBreakers(t, upstream, "open", isolated)
}

// Under load all breakers open when the upstream fails. The nodes go on probing it, and use it again
// when it has recovered.
func TestBreakersFollowUpstreamUnderLoad(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, 200) // a probe is due every 200 ms

	ctx, stop := context.WithCancel(t.Context())
	load := harness.Load{Count: 50_000, Rate: 100} // more than the test needs
	for _, node := range nodes {
		load.URLs = append(load.URLs, node.URL("/"))
	}

	var results harness.Results
	var running sync.WaitGroup
	running.Go(func() { results = load.Run(ctx) })
	defer running.Wait()
	defer stop()

	// The 50 is arbitrary: the load only has to be under way.
	testutil.Eventually(t, "the upstream receives requests", func() bool { return upstream.Count() > 50 })

	upstream.Fail("status=503")
	for _, node := range nodes {
		nodetest.WaitForLog(t, node, "breaker changed", `"state":"open"`)
	}

	// Requests still reach the upstream, although all breakers have opened. The 3 is arbitrary.
	probed := upstream.Count()
	testutil.Eventually(t, "the upstream is probed", func() bool { return upstream.Count() >= probed+3 })

	upstream.Heal()
	waitForBreakers(t, upstream, "closed", nodes...)

	// Any status will do, but no request may have gone unanswered.
	stop()
	running.Wait()
	for _, result := range results {
		if result.Err != nil {
			t.Fatalf("a request got no response: %v", result.Err)
		}
	}
}

// An operator opens the breakers of all nodes through one of them, and ends that through another.
func TestBreakerOverrideHoldsForCluster(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, 1000) // open_ms plays no part in an override

	waitForStatus := func(status int) {
		t.Helper()
		for _, node := range nodes {
			testutil.Eventually(t, fmt.Sprintf("%s responds %d", node.Addr, status), func() bool {
				return node.Get("/").Status == status
			})
		}
	}

	open := fmt.Sprintf(`{"backend": %q, "state": "open", "for_s": 86400}`, upstream.Addr)
	expectAdmin(t, nodes[0], "POST /cluster/breakers", open, http.StatusOK)
	waitForStatus(http.StatusServiceUnavailable)

	// The 503 comes from the gateway.
	before := upstream.Count()
	requestExpecting(t, nodes[1], http.StatusServiceUnavailable)
	if upstream.Count() != before {
		t.Error("the upstream receives requests although its breaker is open")
	}

	auto := fmt.Sprintf(`{"backend": %q, "state": "auto"}`, upstream.Addr)
	expectAdmin(t, nodes[1], "POST /cluster/breakers", auto, http.StatusOK)
	waitForStatus(http.StatusOK)

	// A backend that no route has cannot be overridden.
	const unknown = `{"backend": "unknown:80", "state": "open", "for_s": 1}`
	response := expectAdmin(t, nodes[0], "POST /cluster/breakers", unknown, http.StatusNotFound)
	expectContains(t, "the error", response, `no backend \"unknown:80\"`)
}
