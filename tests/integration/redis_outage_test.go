package integration

import (
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A cluster loses Redis under load. No request fails, the nodes switch to local limits and back, and
// they admit only what is left of the limit. [checkGatewayOutage] has the numbers.
func TestRateLimitSurvivesRedisOutage(t *testing.T) {
	t.Parallel()
	t.Run("Killed", func(t *testing.T) {
		t.Parallel()
		redis := harness.StartRedis(t)
		checkGatewayOutage(t, redis, longTimeout, outage{begin: redis.Stop, end: redis.Start})
	})

	t.Run("Hanging", func(t *testing.T) {
		t.Parallel()
		redis := harness.StartRedis(t)
		checkGatewayOutage(t, redis, shortTimeout, outage{begin: redis.Pause, end: redis.Resume})
	})

	t.Run("OutOfMemory", func(t *testing.T) {
		t.Parallel()
		harness.RequireRealRedis(t, "Redis out of memory")
		redis := harness.StartRedis(t)
		checkGatewayOutage(t, redis, longTimeout, outage{
			begin: func() { redis.Configure("maxmemory", "1") }, // one byte, so Redis refuses writes
			end:   func() { redis.Configure("maxmemory", "0") }, // no limit
		})
	})
}

// checkGatewayOutage takes two nodes through an outage of Redis. It counts what a limit of 40 requests admits before,
// during and after the outage, while two clients keep another route busy. It checks that:
//   - all 10 requests before the outage pass, and all on the busy route,
//   - during the outage, at most the remaining 30 pass, and at least 20, which is only slack,
//   - afterwards, at most 40 minus those of the outage pass, plus one for each node's rounding. If a call
//     fails after the outage, only half of those must count.
func checkGatewayOutage(t *testing.T, redis *harness.Redis, timeoutMS int, fault outage) {
	t.Helper()
	const burst, load = 40, 150
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 2, harness.Config{
		Redis:        redis.Addr,
		RedisTimeout: timeoutMS,
		Upstream:     upstream.URL,
		Sections: `
defaults: # on a busy machine, it may take seconds to connect to the upstream
  timeout_ms: 60000
  retry: {attempts: 5}
  breaker: {failures: 1000}
routes:
  - path: /limited
    upstream: ${UPSTREAM}
    rate_limit: {rate: 1, per: hour, burst: 40, strict: true}
  - path: /busy
    upstream: ${UPSTREAM}
    rate_limit: {rate: 1, per: hour, burst: 8000, strict: false}
`,
	})
	waitForDivisor(t, nodes)
	harness.WaitForRedis(t, nodes...)

	before := countAdmitted(t, nodes, "/limited", 10)
	if before != 10 {
		t.Errorf("%d requests were admitted before the outage, want all 10", before)
	}

	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() {
			if got := countAdmitted(t, nodes, "/busy", load); got != load {
				t.Errorf("%d of %d requests under load were admitted, want all", got, load)
			}
		})
	}
	testutil.Eventually(t, "the load has started", func() bool { return upstream.CountPath("/busy") > 0 })

	fault.begin()
	for _, node := range nodes {
		testutil.Eventually(t, "the node limits locally", func() bool {
			countAdmitted(t, []*harness.Node{node}, "/busy", 1) // the node notices when checks fail
			return node.Ready() == harness.Ready{Status: "degraded", Limits: "local"}
		})
	}

	// Without Redis, the nodes admit about what was left of the burst, and never more.
	during := countAdmitted(t, nodes, "/limited", 2*burst)
	if most := burst - before; during < burst/2 || during > most {
		t.Errorf("%d requests were admitted during the outage, want from %d to %d", during, burst/2, most)
	}

	fault.end()
	failedCalls := func() float64 { return nodes[0].Metrics().FailedCalls() + nodes[1].Metrics().FailedCalls() }
	failedBefore := failedCalls()
	harness.WaitForRedis(t, nodes...)
	clients.Wait()

	// Redis may have lost what was admitted before the outage, but it learns what was admitted during it. Each node
	// forgives less than one token.
	after := countAdmitted(t, nodes, "/limited", 2*burst)
	most := burst - during + len(nodes)
	if failedCalls() > failedBefore {
		// If a node's report has failed, it sends its debt as a lower bound. Then the usage of the two nodes does not
		// add up, but the larger one, which is at least half, still counts.
		most += during / 2
	}
	if after > most {
		t.Errorf("%d requests were admitted after the outage, want at most %d", after, most)
	}
	if got := upstream.CountPath("/limited"); got != before+during+after {
		t.Errorf("the upstream received %d requests, want %d", got, before+during+after)
	}
}
