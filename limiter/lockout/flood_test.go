package lockout

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// refuse makes attempts that the gateway refuses afterwards, and returns how many calls to Redis they have cost.
func (n *redisNode) refuse(bucket Bucket, attempts int) (calls int) {
	before := n.calls.Load()
	for range attempts {
		attempt, _ := n.Begin(bucket, Request{})
		attempt.Check()
		attempt.End(Refused)
	}
	return int(n.calls.Load() - before)
}

func TestDebtOfAFloodingCallerIsReadOnceASecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startRedisNode(t, fakeredis.New(t))
		ann := tenPerHour("ann")
		expectCalls := func(when string, got, want int) {
			t.Helper()
			if got != want {
				t.Errorf("%s: got %d calls, want %d", when, got, want)
			}
		}

		expectCalls("at the start of a flood", node.refuse(ann, 1000), 21) // the burst of 20, and the one above it

		// A new caller makes the node look for expired ones.
		expectCalls("another caller", node.refuse(tenPerHour("bob"), 1), 1)
		time.Sleep(500 * time.Millisecond)
		expectCalls("half a second later", node.refuse(ann, 1000), 0)

		time.Sleep(500 * time.Millisecond)
		expectCalls("a second later", node.refuse(ann, 1000), 1)

		time.Sleep(2 * time.Second)
		expectCalls("after the flood", node.refuse(ann, 10), 10)
	})
}

// Otherwise, a flood would get past on_redis_down: closed until the circuit breaker opens.
func TestFloodingCallerSharesAFailedRead(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startRedisNode(t, redis)
		ann := tenPerHour("ann")
		ann.Limit.OnRedisDown = limiter.DownClosed

		// The flood goes on until the debt is due to be read again, and that read fails.
		node.refuse(ann, 100)
		time.Sleep(500 * time.Millisecond)
		node.refuse(ann, 100)
		time.Sleep(500 * time.Millisecond)
		redis.Replies(fakeredis.FailScripts)
		node.refuse(ann, 1)

		attempt, _ := node.Begin(ann, Request{})
		if got := attempt.Check(); got.Allowed {
			t.Errorf("got %+v, want a rejection", got)
		}
	})
}
