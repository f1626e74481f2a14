package integration

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// When Redis resumes, it runs the checks that it received while it hung. They are charged once.
func TestChecksAreChargedOnceWhenRedisHangs(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	l := startLimiterWithRedis(t, redis.Addr, shortTimeout)
	b := limiter.Bucket{Limit: hourly("hanging", 1000), Key: "ann"}

	checkOutage(t, l, outage{begin: redis.Pause, end: redis.Resume, servers: []*harness.Redis{redis}}, b)
}

// Redis without its data, or with old data, learns from the node how many tokens are left.
func TestFlushedRedisAllowsNoMoreRequests(t *testing.T) {
	t.Parallel()
	const burst = 20
	redis := harness.StartRedis(t)
	l := startLimiterWithRedis(t, redis.Addr, noTimeout)
	b := limiter.Bucket{Limit: hourly("flushed", burst), Key: "ann"}

	before := l.allow(burst/2, b)
	if err := redis.Client.FlushAll(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}

	if after := l.allow(2*burst, b); before != burst/2 || after != burst/2 {
		t.Errorf("%d requests passed before and %d after the buckets were deleted, want %d each",
			before, after, burst/2)
	}
}

// The limiter logs once that Redis may delete buckets, not after each outage.
func TestEvictionPolicyIsLoggedOnce(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "Redis that evicts keys")
	const warning = "limiter: redis may evict buckets"

	redis := harness.StartRedis(t)
	l := startLimiterWithRedis(t, redis.Addr, longTimeout)
	if l.log.Count(warning) != 0 {
		t.Errorf("got a warning for a Redis without a memory limit:\n%s", l.log.String())
	}

	setRedis(t, redis, "maxmemory", "100mb")
	setRedis(t, redis, "maxmemory-policy", "allkeys-lru")
	l = startLimiterWithRedis(t, redis.Addr, longTimeout)
	fail := func() {
		setRedis(t, redis, "maxmemory", "1") // no command that writes succeeds
		l.waitForOutage(limiter.Bucket{Limit: hourly("evicted", 100_000)})
		setRedis(t, redis, "maxmemory", "100mb")
		l.waitForRedis()
	}

	testutil.Eventually(t, "a warning", func() bool {
		fail() // the limiter reads the policy whenever it connects, but does not wait long for the reply
		return l.log.Count(warning) > 0
	})

	fail()
	if got := l.log.Count(warning); got != 1 {
		t.Errorf("got %d warnings, want one:\n%s", got, l.log.String())
	}
}
