package lockout

import (
	"bytes"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// redisNode is one of three nodes that share a Redis. It is also its own [Metrics].
type redisNode struct {
	*Lockout

	health        *redisclient.Health
	calls, checks atomic.Int64
}

func (n *redisNode) CountCall(error) { n.calls.Add(1) }

func (n *redisNode) CountCheck(limiter.Source, time.Duration) { n.checks.Add(1) }

// startRedisNode returns a node that is closed when the test ends.
func startRedisNode(t *testing.T, redis *fakeredis.Server) *redisNode {
	t.Helper()
	client := redis.Connect("")
	start := time.Now()
	now := func() int64 { return int64(time.Since(start)) }

	node := &redisNode{health: redisclient.NewHealth(client, redisclient.HealthOptions{Now: now})}
	node.Lockout = New(Options{
		Redis:   client,
		Health:  node.health,
		Metrics: node,
		Cluster: func() limiter.ClusterView { return limiter.ClusterView{Members: 3} },
	})
	t.Cleanup(node.Close)
	return node
}

// If the call that counts a failure fails, the node assumes one failure on each of the three nodes. That estimate must
// not last, and the real failure must be neither lost nor counted twice.
func TestTypoDuringAFailedCallCountsOnce(t *testing.T) {
	t.Parallel()
	f := func(name string, beginFault func(redis *fakeredis.Server) (end func())) {
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				node := startRedisNode(t, redis)
				ann := tenPerHour("ann")
				attempt, _ := node.Begin(ann, Request{CanFail: true})
				if got := attempt.Check(); got.Source != limiter.SourceRedis {
					t.Fatalf("got %+v, want a decision by Redis", got)
				}

				// Only the call that counts the failure meets the fault.
				endFault := beginFault(redis)
				attempt.End(Failed)
				endFault()
				time.Sleep(10 * refreshInterval) // one call a second, and each drops one broken connection

				if got := countFailures(node.Lockout, ann); got != 1 {
					t.Errorf("the node knows of %d failures, want 1", got)
				}
				if got := countFailures(startRedisNode(t, redis).Lockout, ann); got != 1 {
					t.Errorf("another node knows of %d failures, want 1", got)
				}
			})
		})
	}

	f("error", func(redis *fakeredis.Server) func() {
		redis.Kill()
		return redis.Start
	})
	f("proxy_error", func(redis *fakeredis.Server) func() {
		redis.Replies(fakeredis.FailScripts)
		return func() { redis.Replies(nil) }
	})
	f("lost_reply", func(redis *fakeredis.Server) func() {
		redis.Replies(loseResults)
		return func() { redis.Replies(nil) }
	})
}

// loseResults drops the replies of the script, but not the handshake of a connection that was not used before.
func loseResults(reply []byte) (transmitted []byte, open bool) {
	if bytes.HasPrefix(reply, []byte("*4\r\n")) {
		return nil, true
	}
	return reply, true
}

// Logins report their calls to the metrics and to the circuit breaker. Otherwise each of them would keep waiting for
// the timeout on a gateway without rate limits.
func TestLoginsOpenTheBreakerOfAHangingRedis(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startRedisNode(t, redis)
		ann := tenPerHour("ann")
		form := login{outcome: Succeeded}

		_, _ = logIn(t, node.Lockout, ann, form)
		if calls, checks := node.calls.Load(), node.checks.Load(); calls != 1 || checks != 1 {
			t.Errorf("the metrics have %d calls and %d checks, want one each", calls, checks)
		}

		// Redis hangs. Each login times out and is decided locally, until there are enough failures for the breaker.
		releaseReplies := redis.HoldReplies()
		defer releaseReplies()
		for range redisclient.FailuresToOpen {
			if got, err := logIn(t, node.Lockout, ann, form); !got.Allowed || got.Source != limiter.SourceLocal {
				t.Errorf("got %+v and %v, want a local admission", got, err)
			}
		}

		if node.health.IsAvailable() || node.health.Reason() != redisclient.ReasonTimeout {
			t.Errorf("the breaker has the state %d and the reason %q, want open because of a timeout",
				node.health.State(), node.health.Reason())
		}
	})
}

// Calls use several connections, so their replies can overtake each other. A reply that Redis has sent before a failure
// was counted must not lower the debt, or it would lift the lockout on this node.
func TestOutdatedReplyDoesNotEndALockout(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startRedisNode(t, redis)
		ann := tenPerHour("ann")
		wrong := login{password: "wrong", outcome: Failed}
		for range 9 {
			_, _ = logIn(t, node.Lockout, ann, wrong)
		}

		// A request without credentials reads these 9 failures, but its reply is held back.
		releaseReply := redis.HoldReplies()
		defer releaseReply()
		slowRequest, _ := node.Begin(ann, Request{})
		defer slowRequest.End(Unjudged) // neither a success nor a failure
		decision := make(chan limiter.Decision, 1)
		go func() { decision <- slowRequest.Check() }()
		synctest.Wait()

		// The tenth failure overtakes it, and starts the lockout.
		redis.Replies(nil) // later replies pass, and the held one stays held
		_, _ = logIn(t, node.Lockout, ann, wrong)

		releaseReply()

		if got := <-decision; got.Allowed || got.Source != limiter.SourceRedis {
			t.Errorf("the slow request got %+v, want a rejection after the reply of Redis", got)
		}
		if _, isLockedOut := node.Peek(func() Bucket { return ann }); !isLockedOut {
			t.Error("the outdated reply has ended the lockout")
		}
	})
}
