package integration

import (
	"fmt"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// With the shipped config.yaml, an upstream that fails for everybody stops getting the requests of its many users, on
// all nodes. The nodes' clock moves only with the requests, so the speed of the machine does not change the counts.
// TestBreakerWithACrowd in tests/resilience has more faults, and the attacks.
func TestBreakersProtectUpstreamFromManyUsers(t *testing.T) {
	t.Parallel()
	const requestsPerSecond = 30

	upstream := harness.StartUpstream(t)
	clock := testutil.NewClock(time.Now())
	nodes := startShippedCluster(t, upstream, clock)

	// sendFor sends each request as a new user, from a new address and to a new URL. It counts the statuses.
	users := 0
	sendFor := func(seconds int) map[int]int {
		statuses := map[int]int{}
		for range seconds * requestsPerSecond {
			users++
			response := nodes[users%len(nodes)].Get(fmt.Sprint("/api/users/", users),
				"Authorization", "Bearer "+harness.Token(t, fmt.Sprint("user-", users)),
				"X-Forwarded-For", fmt.Sprintf("10.0.%d.%d", users/256, users%256))
			statuses[response.Status]++
			clock.Advance(time.Second / requestsPerSecond)
		}
		return statuses
	}

	if got := sendFor(1); got[http.StatusOK] != requestsPerSecond {
		t.Fatalf("before the outage, the users got %v, want only 200", got)
	}

	// Failures open a breaker only once the upstream has served nobody for 5 s (successTTL). The sixth second has the
	// five failures that each node then needs.
	upstream.Fail("status=500")
	sendFor(6)
	for _, node := range nodes {
		testutil.Eventually(t, node.Addr+" knows that all nodes have opened the breaker", func() bool {
			return len(node.Cluster().Breaker(upstream.Addr).By) == len(nodes)
		})
	}

	// While many clients fail, each of the three nodes lets one trial through per second (trialInterval). It may also
	// send a probe every 5 s (open_ms). That makes ten trials and two probes in ten seconds, of 300 requests.
	const maxReached = 3 * (10 + 2)
	before := upstream.Count()
	statuses := sendFor(10)
	if reached := upstream.Count() - before; reached > maxReached {
		t.Errorf("%d requests reached the upstream, want at most %d; the users got %v", reached, maxReached, statuses)
	}

	upstream.Heal()
	sendFor(2) // a second until the next trial, which succeeds and closes the breaker, and one of slack
	waitForBreakers(t, upstream, "closed", nodes...)
	if got := sendFor(1); got[http.StatusOK] != requestsPerSecond {
		t.Errorf("after the outage, the users got %v, want only 200", got)
	}
}

// startShippedCluster starts three nodes with the repository's config.yaml, wired by environment variables. Its route
// /api/users/* needs a token, and has the default breaker: 5 failures, 5 s open. There is no Redis.
func startShippedCluster(t *testing.T, users *harness.Upstream, clock *testutil.Clock) []*harness.Node {
	t.Helper()
	shipped := string(testutil.Must(os.ReadFile(harness.Path("config.yaml"))))

	return harness.StartClusterWith(t, 3, harness.Config{}, func(c harness.Config) *harness.Node {
		return harness.StartWithClock(t, shipped, clock.Now,
			"GATEWAY_HOST=127.0.0.1",
			"PORT=0",
			"ADMIN_PORT=0",
			"DRAIN_DELAY_MS=0",
			"CLUSTER_BIND="+c.Bind,
			"CLUSTER_JOIN="+c.Join,
			"TRUSTED_PROXIES=127.0.0.1",
			"JWT_SECRET="+harness.Secret,
			"USERS_UPSTREAM="+users.URL)
	})
}
