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
	rateLimiter := startLimiterWithRedis(t, redis.Addr, shortTimeout)
	bucket := limiter.Bucket{Limit: hourly("hanging", 1000), Key: "ann"}

	hang := outage{begin: redis.Pause, end: redis.Resume, servers: []*harness.Redis{redis}}
	checkOutage(t, rateLimiter, hang, bucket)
}

// A Redis that has lost its data learns from the node how many tokens are left.
func TestFlushedRedisAllowsNoMoreRequests(t *testing.T) {
	t.Parallel()
	const burst = 20
	redis := harness.StartRedis(t)
	rateLimiter := startLimiterWithRedis(t, redis.Addr, noTimeout)
	bucket := limiter.Bucket{Limit: hourly("flushed", burst), Key: "ann"}

	before := rateLimiter.allow(burst/2, bucket)
	if err := redis.Client.FlushAll(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	after := rateLimiter.allow(2*burst, bucket) // only the other half of the burst may pass

	if before != burst/2 || after != burst/2 {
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
	rateLimiter := startLimiterWithRedis(t, redis.Addr, longTimeout)
	if rateLimiter.log.Count(warning) != 0 {
		t.Errorf("got a warning for a Redis without a memory limit:\n%s", rateLimiter.log.String())
	}

	// With these settings, Redis evicts keys when it is full.
	redis.Configure("maxmemory", "100mb", "maxmemory-policy", "allkeys-lru")
	rateLimiter = startLimiterWithRedis(t, redis.Addr, longTimeout)
	failAndRecover := func() {
		redis.Configure("maxmemory", "1") // no command that writes succeeds
		rateLimiter.waitForOutage(limiter.Bucket{Limit: hourly("evicted", 100_000)})
		redis.Configure("maxmemory", "100mb")
		rateLimiter.waitForRedis()
	}

	testutil.Eventually(t, "a warning", func() bool {
		failAndRecover() // the limiter reads the policy whenever it connects, but does not wait long for the reply
		return rateLimiter.log.Count(warning) > 0
	})

	// Another outage must not repeat the warning.
	failAndRecover()
	if got := rateLimiter.log.Count(warning); got != 1 {
		t.Errorf("got %d warnings, want one:\n%s", got, rateLimiter.log.String())
	}
}
