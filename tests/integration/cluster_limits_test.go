package integration

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// burst is the limit of each route in [limitedConfig]. Nothing is refilled while a test runs.
const burst = 32

// limitedConfig has the routes /limited and /other, each with its own limit of [burst] requests. The limits are not
// strict, so nodes may lease tokens.
func limitedConfig(redis string, upstream *harness.Upstream) harness.Config {
	return harness.Config{
		Redis:    redis,
		Upstream: upstream.URL,
		Sections: fmt.Sprintf(`
routes:
  - path: /limited
    upstream: ${UPSTREAM}
    retry: {attempts: 10} # on a busy machine, connecting may take longer than the gateway waits
    rate_limit: {rate: 1, per: hour, burst: %[1]d, key_by: ip, strict: false}
  - path: /other
    upstream: ${UPSTREAM}
    retry: {attempts: 10}
    rate_limit: {rate: 1, per: hour, burst: %[1]d, key_by: ip, strict: false}
`, burst),
	}
}

// noticeOutage sends five requests for /other to each node, because five failed calls in a row make a node give up on
// Redis. It checks that all are admitted, and waits until the nodes use local limits and /cluster names the failure.
func noticeOutage(t *testing.T, nodes ...*harness.Node) {
	t.Helper()
	for _, node := range nodes {
		for range redisclient.FailuresToOpen {
			if status := node.Get("/other").Status; status != http.StatusOK {
				t.Errorf("got status %d while Redis is unavailable, want 200", status)
			}
		}
	}

	harness.WaitForLocalLimits(t, nodes...)
	testutil.Eventually(t, "/cluster says why", func() bool {
		return strings.Contains(nodes[0].AdminRequest("GET", "/cluster", "").Body, `"redis_failure": "`)
	})
}

// admittedByEach sends requests for /limited to the nodes in turn, and returns how many each node admitted.
func admittedByEach(t *testing.T, nodes []*harness.Node, requestsEach int) []int {
	t.Helper()
	admitted := make([]int, len(nodes))
	for range requestsEach {
		for i, node := range nodes {
			switch status := node.Get("/limited").Status; status {
			case http.StatusOK:
				admitted[i]++
			case http.StatusTooManyRequests:
			default:
				t.Errorf("got status %d", status)
			}
		}
	}
	return admitted
}

// sum adds up the counts.
func sum(counts []int) int {
	total := 0
	for _, count := range counts {
		total += count
	}
	return total
}

// Three nodes get 30 requests each, and together admit the burst of 32.
func TestRateLimitIsSharedByCluster(t *testing.T) {
	t.Parallel()
	const requestsEach = 30
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 3, limitedConfig(redis.Addr, upstream))
	harness.WaitForRedis(t, nodes...)

	scriptsBefore := redis.Scripts()
	start := time.Now()
	admitted := admittedByEach(t, nodes, requestsEach)
	scripts := redis.Scripts() - scriptsBefore
	seconds := int(time.Since(start).Seconds()) + 2 // the first and the last second may be partial

	if upstream.Count() != sum(admitted) {
		t.Errorf("the upstream received %d requests, but %v were answered 200", upstream.Count(), admitted)
	}
	if slices.Contains(admitted, 0) {
		t.Errorf("the nodes admitted %v, want some each", admitted)
	}

	// A node runs at most one script for each request, and one a second to check Redis while it has no requests.
	maxScripts := len(nodes) * (requestsEach + seconds)
	if scripts == 0 || scripts > maxScripts {
		t.Errorf("Redis ran %d scripts, want from 1 to %d", scripts, maxScripts)
	}

	local := 0 // requests that Redis did not decide within a second: each may change the sum by one
	for i, node := range nodes {
		testutil.Eventually(t, node.Addr+" has counted its requests", func() bool {
			metrics := node.Metrics()
			return metrics.Sum("http_requests_total", `route="/limited"`) == requestsEach &&
				metrics.Sum("http_requests_total", `route="/limited"`, `status="2xx"`) == float64(admitted[i])
		})
		local += int(node.Metrics().Sum("gateway_limiter_decisions_total", `source="local"`))
	}
	if got := sum(admitted); got < burst-local || got > burst+local {
		t.Errorf("the nodes admitted %v, want %d in total, or up to %d more or less", admitted, burst, local)
	}
}

// Without Redis each of the three nodes enforces a third of the limit, rounded down.
func TestClusterLimitSurvivesRedisOutage(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 3, limitedConfig(redis.Addr, upstream))
	waitForDivisor(t, nodes)

	redis.Stop()
	noticeOutage(t, nodes...)

	want := []int{burst / 3, burst / 3, burst / 3} // 10 of the 20 requests to each node
	if got := admittedByEach(t, nodes, 20); !slices.Equal(got, want) {
		t.Errorf("the nodes admitted %v without Redis, want %v", got, want)
	}

	// The nodes return to Redis by themselves.
	redis.Start()
	harness.WaitForRedis(t, nodes...)
}

// One node loses Redis. Until it is back, the others count it in gateway_limiter_nodes_without_redis, which is the
// number of shares of each limit that they leave unused.
func TestPeersReserveShareForNodeWithoutRedis(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	relay := harness.StartRelay(t, redis.Addr)
	config := limitedConfig(redis.Addr, upstream)
	peers := harness.StartCluster(t, 2, config)

	// Only the third node reaches Redis through the relay.
	config.Redis = relay.Addr
	config.Bind = "127.0.0.1:0"
	config.Join = peers[0].Cluster().Own().Address
	lost := harness.Start(t, config.YAML())
	harness.WaitForMembers(t, append(peers, lost))
	waitForDivisor(t, append(peers, lost))

	waitForReserved := func(shares float64) {
		t.Helper()
		for _, node := range peers {
			testutil.Eventually(t, fmt.Sprintf("%s uses Redis and reserves %v shares", node.Addr, shares), func() bool {
				reserved := node.Metrics().Sum("gateway_limiter_nodes_without_redis")
				return reserved == shares && node.Ready().Limits == "redis"
			})
		}
	}
	harness.WaitForRedis(t, lost)
	waitForReserved(0)

	relay.Close()
	noticeOutage(t, lost)
	waitForReserved(1)

	relay.Open()
	waitForReserved(0)
}

// A node that reaches neither Redis nor the others still serves requests, and enforces its share of the limit.
func TestIsolatedNodeEnforcesItsShare(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "several loopback addresses")
	const last = 2 // the index of the third node, which alone reaches Redis through the relay
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	relay := harness.StartRelay(t, redis.Addr)
	gossip := harness.StartGossip(t, testutil.Ports(t, last+1))

	var nodes []*harness.Node
	for i, addr := range []string{redis.Addr, redis.Addr, relay.Addr} {
		config := limitedConfig(addr, upstream)
		config.Bind = gossip.Binds[i]
		config.Advertise = gossip.Addrs[i]
		config.Join = strings.Join(gossip.Addrs, ",")
		nodes = append(nodes, harness.Start(t, config.YAML()))
	}
	harness.WaitForMembers(t, nodes)
	harness.WaitForRedis(t, nodes...)
	waitForDivisor(t, nodes)

	gossip.Isolate(last)
	relay.Close()
	isolated := nodes[last:]
	others := nodes[:last]
	noticeOutage(t, isolated...)
	harness.WaitForMembers(t, isolated) // each side has dropped the other
	harness.WaitForMembers(t, others)

	// It sees only itself, but remembers that there were three nodes.
	if got := admittedByEach(t, isolated, burst)[0]; got != burst/3 { // a third of 32, rounded down
		t.Errorf("the isolated node admitted %d requests, want %d", got, burst/3)
	}

	// When both faults end, the node rejoins and returns to Redis.
	gossip.Isolate(harness.NoNode)
	relay.Open()
	harness.WaitForMembers(t, nodes)
	harness.WaitForRedis(t, nodes...)
}
