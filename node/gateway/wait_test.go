package gateway_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// slowQueue is a limit under which a caller's second request would wait for seven minutes, which is a day / 200.
const slowQueue = `rate_limit: {key_by: "header:X-Caller", rate: 200, per: day, burst: 1, wait_ms: 600000}`

// A client that leaves the queue must not use up the global limit.
func TestLeavingTheQueueDoesNotUseTheGlobalLimit(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node := harness.StartWithMiddleware(t, localPorts+`
global_rate_limit: {rate: 1, per: day, burst: 3}
routes:
  - path: /a
    respond: {}
    middleware: [next]
    `+slowQueue, gateway.Middleware{"next": passOn})

	// Ann's first request takes one of the 3 global tokens, and her burst of 1 in slowQueue. Two more wait there and
	// give up, and would have taken the other two.
	node.Get("/a", "X-Caller", "ann")
	for range 2 {
		conn, _ := nodetest.Dial(t, node, "GET /a HTTP/1.1\r\nHost: a\r\nX-Caller: ann\r\n\r\n")
		testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, 1))
		_ = conn.Close()
		testutil.Eventually(t, "no request waits", nodetest.IsWaiting(node, 0))
	}

	testutil.Eventually(t, "another client is served", func() bool {
		return node.Get("/a", "X-Caller", "bob").Status == 200
	})
}

// A request is not queued if its reservation is due after the middleware's deadline.
func TestTimeLimitOfMiddlewareHoldsInQueue(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"timeout": withDeadline(10 * time.Second)}, slowQueue)

	// The first request takes the burst. The second would wait for seven minutes, but has only ten seconds.
	for _, want := range []int{200, 429} {
		if resp := node.Get("/timeout/a", "X-Caller", "ann"); resp.Status != want {
			t.Errorf("got %d and %s, want %d", resp.Status, resp.Body, want)
		}
	}
}

// A slow upstream causes a 504 whether or not the request was queued.
func TestUpstreamTimeoutAfterWaitBehindMiddleware(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"next": passOn},
		"timeout_ms: 50",
		`rate_limit: {key_by: "header:X-Caller", rps: 50, burst: 1, wait_ms: 60000}`)

	// One request passes at once, and the other three wait in the queue first, for up to 20, 40 and 60 ms.
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			if resp := node.Get("/next/a?delay_ms=60000", "X-Caller", "ann"); resp.Status != 504 {
				t.Errorf("got %d and %s, want 504", resp.Status, resp.Body)
			}
		})
	}
	all.Wait()
}

// A request that times out in a queue is refunded its token of the global limit once. A second refund would create an
// extra token.
func TestQueueTimeoutCreatesNoTokens(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn}, harness.QuotasAtNoon(`
global_rate_limit: {quota: 10, per: month}
routes:
  - path: /queue
    upstream: "${UPSTREAM}"
    middleware: [next]
    rate_limit: {key_by: ip, concurrency: 1, wait_ms: 10}
  - {path: /other, respond: {}}
`))

	// A long stream keeps the only permit.
	openResponse(t, newClient(t, http1), "GET", node.URL("/queue?sse=1000&every_ms=1000"), "") // for 1,000 s
	// The stream has taken 1 of the 10 global tokens. Each request for /queue times out after 10 ms and must cost
	// nothing, so 9 of the 20 for /other are admitted: fewer without the refund, and more with two.
	admitted := 1

	for range 20 {
		if resp := node.Get("/queue"); resp.Status != 429 {
			t.Fatalf("got status %d, want 429", resp.Status)
		}
		if node.Get("/other").Status == 200 {
			admitted++
		}
	}

	if admitted != 10 {
		t.Errorf("%d requests were admitted, want the 10 of the quota", admitted)
	}
}

// withDeadline returns a middleware that gives the rest of the request a deadline.
func withDeadline(timeout time.Duration) fiber.Handler {
	return func(c fiber.Ctx) error {
		ctx, cancel := context.WithTimeout(c.Context(), timeout)
		defer cancel()
		c.SetContext(ctx)
		return c.Next()
	}
}

// The deadline applies until the response begins. Its body is sent after the middleware has cancelled its context.
func TestDeadlineOfMiddlewareEndsWithTheResponseHeader(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"short": withDeadline(10 * time.Millisecond),
		"long":  withDeadline(time.Minute),
	})

	node.Get("/short/a?delay_ms=600000").CheckProblem(t, 504, "upstream-timeout")

	// 5 MB are streamed, so most of them are read after the middleware has returned.
	if resp := node.Get("/long/a?size=5000000"); len(resp.Body) != 5_000_000 {
		t.Errorf("got status %d and %d bytes, want the whole body", resp.Status, len(resp.Body))
	}
}
