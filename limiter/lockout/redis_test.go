package lockout

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// redisNode is one of three nodes that share a Redis.
type redisNode struct {
	*Lockout

	health        *redisclient.Health
	calls, checks atomic.Int64
}

func (n *redisNode) CountCall(error) { n.calls.Add(1) }

func (n *redisNode) CountCheck(limiter.Source, time.Duration) { n.checks.Add(1) }

func startRedisNode(t *testing.T, server *fakeredis.Server) *redisNode {
	t.Helper()
	client := server.Connect("")
	start := time.Now()
	now := func() int64 { return int64(time.Since(start)) }

	n := &redisNode{health: redisclient.NewHealth(client, redisclient.HealthOptions{Now: now})}
	n.Lockout = New(Options{
		Redis:   client,
		Health:  n.health,
		Metrics: n,
		Cluster: func() limiter.ClusterView { return limiter.ClusterView{Members: 3} },
	})
	t.Cleanup(n.Close)
	return n
}

func TestTypoDuringAFailedCallCountsOnce(t *testing.T) {
	t.Parallel()
	f := func(what string, fault, repair func(*fakeredis.Server)) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				server := fakeredis.New(t)
				b := tenPerHour("ann")
				n := startRedisNode(t, server)
				a, _ := n.Begin(b, Request{CanFail: true})
				if d := a.Check(); d.Source != limiter.SourceRedis {
					t.Fatalf("got %+v, want a decision by Redis", d)
				}
				fault(server)
				a.End(Failed)
				repair(server)
				time.Sleep(10 * refreshInterval) // the pool drops one broken connection per call
				own := testutil.Must(n.State(b)).Used
				others := testutil.Must(startRedisNode(t, server).State(b)).Used
				if own != 1 || others != 1 {
					t.Errorf("the nodes know of %d and %d failures, want one", own, others)
				}
			})
		})
	}
	f("error", (*fakeredis.Server).Kill, (*fakeredis.Server).Start)
	f("proxy_error", func(s *fakeredis.Server) { s.Replies(fakeredis.FailScripts) }, func(s *fakeredis.Server) { s.Replies(nil) })
	f("lost_reply", func(s *fakeredis.Server) { s.Replies(loseResults) }, func(s *fakeredis.Server) { s.Replies(nil) })
}

// loseResults drops the replies of the script, but not the handshake of a connection that was not used before.
func loseResults(b []byte) (transmitted []byte, open bool) {
	if bytes.HasPrefix(b, []byte("*4\r\n")) {
		return nil, true
	}
	return b, true
}

func TestLoginsOpenTheBreakerOfAHangingRedis(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		server := fakeredis.New(t)
		b := tenPerHour("ann")
		n := startRedisNode(t, server)
		_, _ = login(t, n.Lockout, b, "", 0, Succeeded)
		if n.calls.Load() != 1 || n.checks.Load() != 1 {
			t.Errorf("the metrics have %d calls and %d checks, want one each", n.calls.Load(), n.checks.Load())
		}
		defer server.HoldReplies()()
		for range redisclient.FailuresToOpen {
			if d, err := login(t, n.Lockout, b, "", 0, Succeeded); !d.Allowed || d.Source != limiter.SourceLocal {
				t.Errorf("got %+v and %v", d, err)
			}
		}
		if n.health.IsAvailable() || n.health.Reason() != redisclient.ReasonTimeout {
			t.Errorf("the breaker has the state %d and the reason %q", n.health.State(), n.health.Reason())
		}
	})
}
