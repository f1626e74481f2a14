//go:build unix

package operations

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// pause stops the process of a node for some time, as the kernel does with a container that has used up its CPU quota.
func pause(node *harness.Node, d time.Duration) {
	node.Signal(syscall.SIGSTOP)
	time.Sleep(d)
	node.Signal(syscall.SIGCONT)
}

// tests/node/virtual has the details. This test checks that a real process notices its lag.
func TestPausedNodeStaysOnRedis(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	relay := harness.StartRelay(t, redis.Addr)
	node := harness.StartProcess(t, harness.Config{Redis: relay.Addr, RedisTimeout: 1000, Sections: `
routes:
  - path: /a
    respond: {}
    rate_limit: {rate: 1000, per: hour, on_redis_down: closed}
`}.YAML())
	node.Get("/a").CheckStatus(t, "before the pause", 200)

	// The replies take 200 ms, so they arrive during the pause. It outlasts redis.timeout_ms.
	relay.SetFault(harness.Slow, 1)
	before := redis.Scripts()
	var clients sync.WaitGroup
	for range 3 {
		clients.Go(func() { node.Get("/a").CheckStatus(t, "during the pause", 200) })
	}
	testutil.Eventually(t, "Redis has run a script", func() bool { return redis.Scripts() > before })
	pause(node, 1500*time.Millisecond)

	clients.Wait()
}

// Package proxy has the details. This test checks that a real process judges its upstreams by its lag.
func TestPausedNodeDoesNotBlameItsUpstream(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	node := harness.StartProcess(t, harness.Config{Sections: `
routes:
  - path: /a
    upstream: "` + upstream.URL + `"
    timeout_ms: 1000
    breaker: {failures: 1, open_ms: 600000}
`}.YAML())
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		pause(node, 1200*time.Millisecond)
		<-r.Context().Done()
	})

	node.Get("/a").CheckStatus(t, "the request during the pause", 504)

	upstream.Handle(func(http.ResponseWriter, *http.Request) {})
	if got := node.Get("/a").Status; got == http.StatusServiceUnavailable {
		t.Errorf("the next request got the status %d, want a closed breaker", got)
	}
}

func TestStatusSaysThatANodeIsShortOfCPU(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, harness.Config{Sections: `routes: [{path: /a, respond: {}}]`}.YAML())

	// The node runs for only a fifth of the time.
	var throttling sync.WaitGroup
	defer throttling.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	throttling.Go(func() {
		for ctx.Err() == nil {
			pause(node, 200*time.Millisecond)
			time.Sleep(50 * time.Millisecond)
		}
	})

	testutil.Eventually(t, "the status has a note, and no problem", func() bool {
		problems, notes := statusOf(t, node)
		return problems == "" && strings.Contains(notes, "is short of CPU")
	})
}
