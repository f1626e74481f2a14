package virtual

import (
	"net/http"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node that is short of CPU reads the replies of Redis late. In these tests, the fake Redis plays that: it holds each
// reply back, and tells the node that this is its own lag. redis.timeout_ms is 50.

// limitsOfEachKind admit two requests or more, and refuse all requests once the node has given up on Redis.
var limitsOfEachKind = []string{
	`{rate: 100, per: hour, on_redis_down: closed}`,
	`{quota: 100, per: day, on_redis_down: closed}`,
	`{concurrency: 100, on_redis_down: closed}`,
	`{rate: 5, per: hour, cost_from: "status:401", on_redis_down: closed}`,
}

// startWithLimit starts a gateway whose only route has this limit.
func (b *bubble) startWithLimit(limit string) *gateway {
	return b.start(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: ` + limit)
}

func TestLateNodeStaysOnAHealthyRedis(t *testing.T) {
	t.Parallel()
	for _, limit := range limitsOfEachKind {
		t.Run(testutil.CaseName(limit), func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				redis := b.startRedis()
				node := b.startWithLimit(limit)
				node.get("/a") // loads the scripts

				// That is more than any timeout of the client. The pauses leave time for many probes in a row.
				redis.SetLag(time.Second)
				for i := range 5 {
					if got := node.get("/a"); got != http.StatusOK {
						b.Errorf("request %d got the status %d, want 200", i, got)
					}
					time.Sleep(20 * time.Second)
				}

				if line := node.log.Line("redis unavailable"); line != "" {
					b.Errorf("the node has fallen back: %s", line)
				}
				_, health := node.limiter.Redis()
				if got := health.RoundTrip(); got.IsSlow {
					b.Errorf("Redis counts as slow, with a round trip of %s", got.Median)
				}
				redis.SetLag(0)
			})
		})
	}
}

// Without calls of requests, nothing ends a row of failed probes.
func TestLateProbesDoNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		redis := b.startRedis()
		node := b.startWithLimit(limitsOfEachKind[0])

		// Each probe lags twice, as when it first waits for a connection.
		redis.SetLag(200 * time.Millisecond)
		redis.Replies(fakeredis.Delay(200 * time.Millisecond))
		time.Sleep(time.Minute)
		redis.SetLag(0)

		if line := node.log.Line("redis unavailable"); line != "" {
			b.Errorf("the node has fallen back: %s", line)
		}
	})
}

// Every loaded node lags a little. That must not make its requests wait for seconds.
func TestSmallLagDoesNotExcuseASlowRedis(t *testing.T) {
	t.Parallel()
	inBubble(t, respondOK, func(b *bubble) {
		redis := b.startRedis()
		node := b.startWithLimit(limitsOfEachKind[0])
		redis.SetLag(6 * time.Millisecond)
		redis.Replies(fakeredis.Delay(time.Second))

		start := time.Now()
		node.get("/a")
		if got, want := time.Since(start), 350*time.Millisecond; got != want { // the timeout, and 50 times the lag
			b.Errorf("the request has waited for %s, want %s", got, want)
		}

		time.Sleep(time.Minute)
		node.expectLog("redis unavailable", `"reason":"timeout"`)
		if line := node.log.Line("redis available again"); line != "" {
			b.Errorf("the node has returned to the slow Redis: %s", line)
		}
	})
}

func TestNodeGivesUpOnAHangingRedis(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		lag           time.Duration
		wantFirstWait time.Duration
	}{
		{"not behind", 0, 50 * time.Millisecond},
		{"behind", 100 * time.Millisecond, 3050 * time.Millisecond},
	}
	for _, test := range tests {
		for _, limit := range limitsOfEachKind {
			t.Run(testutil.CaseName(test.name, limit), func(t *testing.T) {
				inBubble(t, respondOK, func(b *bubble) {
					redis := b.startRedis()
					node := b.startWithLimit(limit)
					redis.SetLag(test.lag)
					redis.Requests(fakeredis.Lose)

					// Only the first request gets an extension. The breaker opens after five timeouts, so the sixth
					// request does not wait at all.
					const timeout = 50 * time.Millisecond
					for i, want := range []time.Duration{test.wantFirstWait, timeout, timeout, timeout, timeout, 0} {
						start := time.Now()
						status := node.get("/a")
						if got := time.Since(start); status != http.StatusTooManyRequests || got != want {
							b.Errorf("request %d got the status %d after %s, want 429 after %s", i, status, got, want)
						}
					}
					node.expectLog("redis unavailable", `"reason":"timeout"`)
				})
			})
		}
	}
}
