package integration

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// burst is the limit of each test. Nothing is refilled while it runs.
const burst = 32

// limitedConfig has two routes with a limit each. The retries are for busy machines, on which a
// connection to the upstream may take longer than the gateway waits.
func limitedConfig(redis string, upstream *harness.Upstream) harness.Config {
	route := fmt.Sprintf(`upstream: %q, retry: {attempts: 10}, `+
		`rate_limit: {rate: 1, per: hour, burst: %d, key_by: ip, strict: false}`, upstream.URL, burst)
	return harness.Config{Redis: redis, Routes: []string{`path: "/limited", ` + route, `path: "/other", ` + route}}
}

// loseRedis sends the requests after which nodes notice that Redis is unavailable. They are admitted.
func loseRedis(t *testing.T, nodes ...*harness.Node) {
	t.Helper()
	for _, n := range nodes {
		for range 5 {
			if status := n.Get("/other").Status; status != http.StatusOK {
				t.Errorf("got status %d while Redis is unavailable, want 200", status)
			}
		}
	}

	harness.WaitForLocalLimits(t, nodes...)
	testutil.Eventually(t, "/cluster says why", func() bool {
		return strings.Contains(nodes[0].AdminRequest("GET", "/cluster", "").Body, `"redis_failure": "`)
	})
}

// admit sends requests to one node after the other and returns how many each node admitted.
func admit(t *testing.T, nodes []*harness.Node, requestsEach int) []int {
	t.Helper()
	admitted := make([]int, len(nodes))
	for range requestsEach {
		for i, n := range nodes {
			switch status := n.Get("/limited").Status; status {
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

func sum(counts []int) int {
	total := 0
	for _, n := range counts {
		total += n
	}
	return total
}

func TestRateLimitIsSharedByCluster(t *testing.T) {
	t.Parallel()
	const requestsEach = 30
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 3, limitedConfig(redis.Addr, upstream))
	harness.WaitForRedis(t, nodes...)

	scripts := redis.Scripts()
	start := time.Now()
	admitted := admit(t, nodes, requestsEach)
	scripts = redis.Scripts() - scripts
	// While a node has no requests, it checks Redis every second.
	checks := len(nodes) * (int(time.Since(start).Seconds()) + 2)

	if upstream.Count() != sum(admitted) {
		t.Errorf("the upstream received %d requests, but %v were answered 200", upstream.Count(), admitted)
	}
	if slices.Contains(admitted, 0) {
		t.Errorf("the nodes admitted %v, want some each", admitted)
	}
	if scripts == 0 || scripts > len(nodes)*requestsEach+checks {
		t.Errorf("Redis ran %d scripts, want some, and at most one for each request and %d checks", scripts, checks)
	}

	local := 0 // requests that Redis did not decide within a second: each may change the sum by one
	for i, n := range nodes {
		testutil.Eventually(t, n.Addr+" has counted its requests", func() bool {
			m := n.Metrics()
			return m.Sum("http_requests_total", `route="/limited"`) == requestsEach &&
				m.Sum("http_requests_total", `route="/limited"`, `status="2xx"`) == float64(admitted[i])
		})
		local += int(n.Metrics().Sum("gateway_limiter_decisions_total", `source="local"`))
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
	for _, n := range nodes {
		testutil.Eventually(t, n.Addr+" would divide the limit by three", func() bool {
			return n.Metrics().Sum("gateway_limiter_divisor") == 3
		})
	}

	redis.Stop()
	loseRedis(t, nodes...)
	if got, want := admit(t, nodes, 20), []int{burst / 3, burst / 3, burst / 3}; !slices.Equal(got, want) {
		t.Errorf("the nodes admitted %v without Redis, want %v", got, want)
	}

	redis.Start()
	harness.WaitForRedis(t, nodes...)
}

// One node loses Redis. The others notice it and leave it its share of the limits until it is back.
func TestPeersReserveShareForNodeWithoutRedis(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	relay := harness.StartRelay(t, redis.Addr)
	config := limitedConfig(redis.Addr, upstream)
	peers := harness.StartCluster(t, 2, config)

	config.Redis = relay.Addr
	config.Bind = "127.0.0.1:0"
	config.Join = peers[0].Cluster().Own().Address
	lost := harness.Start(t, config.YAML())
	harness.WaitForMembers(t, append(peers, lost))
	waitForDivisor(t, append(peers, lost))

	waitForReserved := func(shares float64) {
		t.Helper()
		for _, n := range peers {
			testutil.Eventually(t, fmt.Sprintf("%s uses Redis and reserves %v shares", n.Addr, shares), func() bool {
				return n.Metrics().Sum("gateway_limiter_nodes_without_redis") == shares && n.Ready().Limits == "redis"
			})
		}
	}
	harness.WaitForRedis(t, lost)
	waitForReserved(0)

	relay.Close()
	loseRedis(t, lost)
	waitForReserved(1)

	relay.Open()
	waitForReserved(0)
}

// A node that reaches neither Redis nor the others still serves requests, and enforces its share of the limit.
func TestIsolatedNodeEnforcesItsShare(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "several loopback addresses")
	const last = 2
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
	loseRedis(t, isolated...)
	harness.WaitForMembers(t, isolated)
	harness.WaitForMembers(t, others)

	if got := admit(t, isolated, burst)[0]; got != burst/3 {
		t.Errorf("the isolated node admitted %d requests, want %d", got, burst/3)
	}

	gossip.Isolate(harness.NoNode)
	relay.Open()
	harness.WaitForMembers(t, nodes)
	harness.WaitForRedis(t, nodes...)
}
