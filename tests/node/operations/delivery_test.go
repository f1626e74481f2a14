package operations

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// slowNode is a node whose clock the test can advance, so that a request seems to have taken that long.
type slowNode struct {
	*harness.Node

	upstream *harness.Upstream
	skipped  atomic.Int64 // nanoseconds
}

func startSlowNode(t *testing.T, sections string, server ...string) *slowNode {
	t.Helper()
	n := &slowNode{upstream: harness.StartUpstream(t)}
	now := func() time.Time { return time.Now().Add(time.Duration(n.skipped.Load())) }
	n.Node = harness.StartWithClock(t, nodetest.ConfigFile(sections, server...), now, "UPSTREAM="+n.upstream.URL)
	return n
}

func (n *slowNode) skip(d time.Duration) { n.skipped.Add(int64(d)) }

func TestLatencyIncludesTheQueue(t *testing.T) {
	t.Parallel()
	n := startSlowNode(t, `routes:
  - {path: [/held, /queued], name: queue, upstream: "${UPSTREAM}", timeout_ms: unlimited,
     rate_limit: {concurrency: 1, key_by: global, wait_ms: 60000}}`)

	release := nodetest.HoldRequest(t, n.Node, n.upstream, "/held")
	done := make(chan error)
	go func() {
		_, err := (*harness.Client)(testutil.Client).Send(t.Context(), "GET", n.URL("/queued"), "")
		done <- err
	}()
	testutil.Eventually(t, "the second request is queued", nodetest.IsWaiting(n.Node, 1))

	n.skip(40 * time.Second)
	release()
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	if above, all := n.Metrics().Above("http_request_duration_seconds", "30"); above != 2 {
		t.Errorf("%g of %g requests took more than 30 s, want both", above, all)
	}
}
