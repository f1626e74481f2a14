package integration

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These are timeouts for calls to Redis.
const (
	noTimeout    = 60_000 // ms; outlasts any stall, but is not valid in a configuration file
	longTimeout  = 1000   // ms; the maximum of redis.timeout_ms
	shortTimeout = 500    // ms; for tests that wait until checks time out
)

// testLimiter is the limiter of a gateway, without the gateway.
type testLimiter struct {
	*limiter.Limiter
	t        *testing.T
	log      testutil.Buffer
	registry *prometheus.Registry
}

// testRights returns the documented ACL rules, for the keys of startLimiter.
func testRights(t *testing.T) string {
	t.Helper()
	return strings.Replace(documentedRights(t, rightsOfGateway), "~gateway:", "~rate:test:", 1)
}

// startLimiter runs a limiter until the test ends.
func startLimiter(t *testing.T, config redisclient.Config) *testLimiter {
	t.Helper()
	return startLimiterWithClock(t, config, nil)
}

// startLimiterWithClock is like [startLimiter], but the limiter reads the time from now, unless that is nil.
func startLimiterWithClock(t *testing.T, config redisclient.Config, now func() time.Time) *testLimiter {
	t.Helper()
	config.KeyPrefix = "rate:test" // redis_rate can read these keys
	client, err := redisclient.New(config, nil, nil)
	if err != nil {
		t.Fatalf("cannot use Redis: %v", err)
	}

	rateLimiter := &testLimiter{t: t, registry: prometheus.NewRegistry()}
	rateLimiter.Limiter = limiter.New(limiter.Options{
		Redis:      client,
		Registerer: rateLimiter.registry,
		Log:        zerolog.New(&rateLimiter.log),
		Now:        now,
	})
	t.Cleanup(func() {
		rateLimiter.Close()
		if err := client.Close(); err != nil {
			t.Errorf("cannot close the connections to Redis: %v", err)
		}
	})
	return rateLimiter
}

// startLimiterWithRedis runs a limiter for a single server, and returns when the limiter uses it.
func startLimiterWithRedis(t *testing.T, addr string, timeoutMS int) *testLimiter {
	t.Helper()
	config := redisclient.DefaultConfig()
	config.Addrs = []string{addr}
	config.TimeoutMS = timeoutMS
	rateLimiter := startLimiter(t, config)
	rateLimiter.waitForRedis()
	return rateLimiter
}

// waitForRedis waits until Redis decides.
func (l *testLimiter) waitForRedis() {
	l.t.Helper()
	bucket := limiter.Bucket{Limit: hourly("wait-for-redis", 10_000)}
	testutil.Eventually(l.t, "Redis decides", func() bool {
		decision := l.Check(l.t.Context(), []limiter.Bucket{bucket}, nil)
		return decision.Source == limiter.SourceRedis && l.Mode() == limiter.ModeRedis
	})
}

// waitForOutage sends checks until the limiter has noticed that Redis is unavailable. It returns how
// many it sent. All must pass.
func (l *testLimiter) waitForOutage(buckets ...limiter.Bucket) (sent int) {
	l.t.Helper()
	testutil.Eventually(l.t, "the limiter stops asking Redis", func() bool {
		if l.allow(1, buckets...) == 0 {
			l.t.Error("a request was denied when Redis failed")
		}
		sent++
		return l.Metrics().Sum("gateway_limiter_breaker_state") != 0 // cannot close while Redis is unavailable
	})

	if l.Mode() != limiter.ModeLocal {
		l.t.Errorf("mode is %s without Redis, want local", l.Mode())
	}
	return sent
}

// Metrics returns the metrics of the limiter.
func (l *testLimiter) Metrics() harness.Samples {
	l.t.Helper()
	return gatherMetrics(l.t, l.registry)
}

// allow checks a number of requests against the buckets, and returns how many passed.
func (l *testLimiter) allow(checks int, buckets ...limiter.Bucket) (allowed int) {
	allowed, _ = l.decide(checks, buckets...)
	return allowed
}

// decide is like allow, and also returns how many of the requests that passed were decided by Redis.
func (l *testLimiter) decide(checks int, buckets ...limiter.Bucket) (allowed, byRedis int) {
	for range checks {
		d := l.Check(l.t.Context(), slices.Clone(buckets), nil)
		if d.Allowed {
			allowed++
			if d.Source == limiter.SourceRedis {
				byRedis++
			}
		}
	}
	return allowed, byRedis
}

// hourly returns a limit with this burst that refills one token per hour, which is never during a test. Redis decides
// each check.
func hourly(id string, burst int) *limiter.Limit {
	return &limiter.Limit{ID: id, Scope: limiter.ScopeUser, Rate: 1, Capacity: burst, Period: time.Hour, Strict: true}
}

// bucketKey returns the name of a bucket in Redis, as redis_rate uses it.
func bucketKey(b limiter.Bucket) string { return "test:{" + b.Limit.ID + ":" + b.Key + "}" }

// tokensLeft reads a bucket as other programs do, with redis_rate.
func tokensLeft(t *testing.T, server *harness.Redis, bucket limiter.Bucket) int {
	t.Helper()
	limit := redis_rate.Limit{Rate: bucket.Limit.Rate, Burst: bucket.Limit.Capacity, Period: bucket.Limit.Period}
	got, err := redis_rate.NewLimiter(server.Client).AllowN(t.Context(), bucketKey(bucket), limit, 0)
	if err != nil {
		t.Fatalf("cannot read bucket %s: %v", bucketKey(bucket), err)
	}

	// Refunded tokens have a separate key, see limiter/gcra.lua.
	refunded, err := server.Client.Get(t.Context(), "rate:"+bucketKey(bucket)+":refunded").Float64()
	if err != nil && !errors.Is(err, redis.Nil) {
		t.Fatalf("cannot read the refunds of %s: %v", bucketKey(bucket), err)
	}
	return got.Remaining + int(math.Round(refunded*float64(limit.Rate)/limit.Period.Seconds()))
}

// outage makes Redis fail and recover.
type outage struct {
	begin, end func()
	servers    []*harness.Redis // the server that has each bucket after the recovery
}

// checkOutage sends 20 requests each before, during and after an outage, and a few until the limiter notices it. The
// buckets must have room for them. All requests must pass, and each must be charged to all buckets once. The limiter
// must log the outage and the recovery.
//
// Whether Redis has charged a check that failed or timed out cannot be known. So the bounds differ by
// the few checks until the limiter stops asking Redis.
func checkOutage(t *testing.T, rateLimiter *testLimiter, fault outage, buckets ...limiter.Bucket) {
	t.Helper()
	const checks = 20
	before, charged := rateLimiter.decide(checks, buckets...)

	fault.begin()
	unknown := rateLimiter.waitForOutage(buckets...)
	during := rateLimiter.allow(checks, buckets...)

	fault.end()
	testutil.Eventually(t, "Redis decides again", func() bool { return rateLimiter.Mode() == limiter.ModeRedis })
	after, chargedAfter := rateLimiter.decide(checks, buckets...)

	if before != checks || during != checks || after != checks {
		t.Errorf("before, during and after the outage %d, %d and %d of %d passed, want all",
			before, during, after, checks)
	}

	// Redis was charged for what was admitted without it. Less than one token is never charged. If the call that
	// reports the usage fails, the next one sends the limiter's whole debt as a lower bound.
	charged += during + chargedAfter - 1
	passed := before + unknown + during + after
	for i, bucket := range buckets {
		var got int
		testutil.Eventually(t, "bucket "+bucketKey(bucket)+" was charged", func() bool {
			got = bucket.Limit.Capacity - tokensLeft(t, fault.servers[i], bucket)
			return got >= charged
		})
		if got > passed {
			t.Errorf("bucket %s was charged %d times for %d requests", bucketKey(bucket), got, passed)
		}
	}

	for _, line := range []string{"limiter: redis unavailable", "limiter: redis available again"} {
		// The limiter logs a change of mode after it has taken effect.
		testutil.Eventually(t, "the log says "+line, func() bool { return rateLimiter.log.Count(line) > 0 })
	}
}
