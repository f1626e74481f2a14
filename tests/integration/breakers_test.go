package integration

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// How many requests a failing backend costs, and how many probes it receives, depends on time. The
// simulation in package breaker checks these numbers. Here real nodes exchange real messages.

const (
	threshold = 5         // failures that open the breaker of one node
	forever   = 3_600_000 // ms that a breaker stays open, so that no probe disturbs a test
)

func startBreakers(t *testing.T, openMS int) (*harness.Upstream, []*harness.Node) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	return upstream, harness.StartCluster(t, 3, harness.Config{
		Token: adminToken,
		Routes: []string{
			fmt.Sprintf(`path: "/*", upstream: %q, breaker: {failures: %d, open_ms: %d}`,
				upstream.URL, threshold, openMS),
		},
	})
}

// waitForBreakers waits until the nodes show this state for the upstream.
func waitForBreakers(t *testing.T, upstream *harness.Upstream, state string, nodes ...*harness.Node) {
	t.Helper()
	for _, n := range nodes {
		testutil.Eventually(t, n.Addr+" has the breaker "+state, func() bool {
			return n.Cluster().Breaker(upstream.Addr).State == state
		})
	}
}

func checkStatus(t *testing.T, n *harness.Node, want int) {
	t.Helper()
	if status := n.Get("/").Status; status != want {
		t.Errorf("%s responds %d, want %d", n.Addr, status, want)
	}
}

// When the breaker of one node opens, the next failure on any other node opens its breaker too.
func TestOpenBreakerMakesPeersOpenSooner(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, forever)

	upstream.Fail("status=503")
	for range threshold {
		checkStatus(t, nodes[0], http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "open", nodes[0])
	waitForBreakers(t, upstream, "suspect", nodes[1:]...)
	by := nodes[1].Cluster().Breaker(upstream.Addr).By
	if !slices.Equal(by, []string{nodes[0].Cluster().Self}) {
		t.Errorf("opened by %v, want the first node", by)
	}

	for _, n := range nodes[1:] {
		checkStatus(t, n, http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "open", nodes...)

	for _, n := range nodes {
		checkStatus(t, n, http.StatusServiceUnavailable)
	}
	if got, want := upstream.Count(), threshold+2; got != want {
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

	var failOnce atomic.Bool
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Host") == isolated.Addr || failOnce.Swap(false) {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})

	for range threshold {
		checkStatus(t, isolated, http.StatusServiceUnavailable)
	}
	waitForBreakers(t, upstream, "suspect", healthy...)

	for _, n := range healthy {
		checkStatus(t, n, http.StatusOK)
		failOnce.Store(true)
		checkStatus(t, n, http.StatusServiceUnavailable)
		for range 2 * threshold {
			checkStatus(t, n, http.StatusOK)
		}
	}

	checkStatus(t, isolated, http.StatusServiceUnavailable)
	waitForBreakers(t, upstream, "open", isolated)
}

// Under load all breakers open when the upstream fails. The nodes go on probing it, and use it again
// when it has recovered.
func TestBreakersFollowUpstreamUnderLoad(t *testing.T) {
	t.Parallel()
	upstream, nodes := startBreakers(t, 200)

	ctx, stop := context.WithCancel(t.Context())
	load := harness.Load{Count: 50_000, Rate: 100} // more than the test needs
	for _, n := range nodes {
		load.URLs = append(load.URLs, n.URL("/"))
	}

	var results harness.Results
	var running sync.WaitGroup
	running.Go(func() { results = load.Run(ctx) })
	defer running.Wait()
	defer stop()

	opened := func(n *harness.Node) bool { return n.Log.Line("breaker changed", `"state":"open"`) != "" }
	testutil.Eventually(t, "the upstream receives requests", func() bool { return upstream.Count() > 50 })

	upstream.Fail("status=503")
	testutil.Eventually(t, "all breakers have opened", func() bool {
		return !slices.ContainsFunc(nodes, func(n *harness.Node) bool { return !opened(n) })
	})

	probed := upstream.Count()
	testutil.Eventually(t, "the upstream is probed", func() bool { return upstream.Count() >= probed+3 })

	upstream.Heal()
	waitForBreakers(t, upstream, "closed", nodes...)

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
	upstream, nodes := startBreakers(t, 1000)

	override := func(n *harness.Node, body string, status int) string {
		t.Helper()
		resp := n.AdminRequest("POST", "/cluster/breakers", body)
		if resp.Status != status {
			t.Fatalf("got status %d for %s, want %d: %s", resp.Status, body, status, resp.Body)
		}
		return resp.Body
	}

	waitForStatus := func(status int) {
		t.Helper()
		for _, n := range nodes {
			testutil.Eventually(t, fmt.Sprintf("%s responds %d", n.Addr, status), func() bool {
				return n.Get("/").Status == status
			})
		}
	}

	override(nodes[0], fmt.Sprintf(`{"backend": %q, "state": "open", "for_s": 86400}`, upstream.Addr), http.StatusOK)
	waitForStatus(http.StatusServiceUnavailable)

	before := upstream.Count()
	checkStatus(t, nodes[1], http.StatusServiceUnavailable)
	if upstream.Count() != before {
		t.Error("the upstream receives requests although its breaker is open")
	}

	override(nodes[1], fmt.Sprintf(`{"backend": %q, "state": "auto"}`, upstream.Addr), http.StatusOK)
	waitForStatus(http.StatusOK)

	text := override(nodes[0], `{"backend": "unknown:80", "state": "open", "for_s": 1}`, http.StatusNotFound)
	if !strings.Contains(text, `no backend \"unknown:80\"`) {
		t.Errorf("got %s, want the name of the backend in it", text)
	}
}
