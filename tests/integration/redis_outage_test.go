package integration

import (
	"fmt"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A cluster loses Redis under load. No request fails, the nodes switch to local limits and back, and
// clients get no more than the limit.
func TestRateLimitSurvivesRedisOutage(t *testing.T) {
	t.Parallel()
	t.Run("Killed", func(t *testing.T) {
		t.Parallel()
		redis := harness.StartRedis(t)
		checkGatewayOutage(t, redis, longTimeout, redis.Stop, redis.Start)
	})

	t.Run("Hanging", func(t *testing.T) {
		t.Parallel()
		redis := harness.StartRedis(t)
		checkGatewayOutage(t, redis, shortTimeout, redis.Pause, redis.Resume)
	})

	t.Run("OutOfMemory", func(t *testing.T) {
		t.Parallel()
		harness.RequireRealRedis(t, "Redis out of memory")
		redis := harness.StartRedis(t)
		begin := func() { setRedis(t, redis, "maxmemory", "1") }
		end := func() { setRedis(t, redis, "maxmemory", "0") }
		checkGatewayOutage(t, redis, longTimeout, begin, end)
	})
}

func checkGatewayOutage(t *testing.T, redis *harness.Redis, timeout int, begin, end func()) {
	t.Helper()
	const burst, load = 40, 150
	upstream := harness.StartUpstream(t)
	// On a busy machine it may take seconds to connect to the upstream. That must not fail a request.
	common := fmt.Sprintf(`upstream: %q, timeout_ms: 60000, retry: {attempts: 5}, breaker: {failures: 1000}`,
		upstream.URL)
	nodes := harness.StartCluster(t, 2, harness.Config{
		Redis:        redis.Addr,
		RedisTimeout: timeout,
		Routes: []string{
			fmt.Sprintf(`path: "/limited", %s, rate_limit: {rate: 1, per: hour, burst: %d, strict: true}`,
				common, burst),
			fmt.Sprintf(`path: "/busy", %s, rate_limit: {rate: 1, per: hour, burst: 8000, strict: false}`, common),
		},
	})

	for _, n := range nodes {
		testutil.Eventually(t, "the local limit is half of the limit", func() bool {
			return n.Metrics().Sum("gateway_limiter_divisor") == 2
		})
	}
	harness.WaitForRedis(t, nodes...)

	before := countAdmitted(t, nodes, "/limited", 10)
	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() {
			if got := countAdmitted(t, nodes, "/busy", load); got != load {
				t.Errorf("%d of %d requests under load were admitted, want all", got, load)
			}
		})
	}
	testutil.Eventually(t, "the load has started", func() bool { return upstream.CountPath("/busy") > 0 })

	begin()
	for _, n := range nodes {
		testutil.Eventually(t, "the node limits locally", func() bool {
			countAdmitted(t, []*harness.Node{n}, "/busy", 1) // the node notices when checks fail
			return n.Ready() == harness.Ready{Status: "degraded", Limits: "local"}
		})
	}

	during := countAdmitted(t, nodes, "/limited", 2*burst)
	if before != 10 || before+during > burst || during < burst/2 {
		t.Errorf("%d requests were admitted before and %d during the outage, want 10 and about %d",
			before, during, burst-10)
	}

	end()
	failedCalls := func() float64 { return nodes[0].Metrics().FailedCalls() + nodes[1].Metrics().FailedCalls() }
	failedBefore := failedCalls()
	harness.WaitForRedis(t, nodes...)
	clients.Wait()

	// Redis may have lost what was admitted before the outage, but it learns what was admitted during it, unless the
	// call that says so fails. Each node forgives less than one token.
	after := countAdmitted(t, nodes, "/limited", 2*burst)
	if most := burst - during + len(nodes); after > most && failedCalls() == failedBefore {
		t.Errorf("%d requests were admitted after the outage, want at most %d", after, most)
	}
	if got := upstream.CountPath("/limited"); got != before+during+after {
		t.Errorf("the upstream received %d requests, want %d", got, before+during+after)
	}
}

// setRedis changes a setting of redis-server.
func setRedis(t *testing.T, redis *harness.Redis, name, value string) {
	t.Helper()
	if err := redis.Client.ConfigSet(t.Context(), name, value).Err(); err != nil {
		t.Fatal(err)
	}
}
