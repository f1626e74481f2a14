package gateway_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func next(c fiber.Ctx) error { return c.Next() }

// slowQueue is a limit under which a caller's second request would wait for seven minutes.
const slowQueue = `, rate_limit: {key_by: "header:X-Caller", rate: 200, per: day, burst: 1, wait_ms: 600000}`

// A client that leaves the queue must not use up the global limit.
func TestLeavingTheQueueDoesNotUseTheGlobalLimit(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n := harness.StartWithMiddleware(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
global_rate_limit: {rate: 1, per: day, burst: 3}
routes: [{path: /a, respond: {}, middleware: [next]`+slowQueue+`}]
`, gateway.Middleware{"next": next})
	isWaiting := func(want float64) func() bool {
		return func() bool { return n.Metrics().Sum("gateway_limiter_waiting_requests") == want }
	}
	n.Get("/a", "X-Caller", "ann")
	for range 2 {
		client, err := net.Dial("tcp", n.Addr)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(client, "GET /a HTTP/1.1\r\nHost: a\r\nX-Caller: ann\r\n\r\n")
		testutil.Eventually(t, "a request waits", isWaiting(1))
		_ = client.Close()
		testutil.Eventually(t, "no request waits", isWaiting(0))
	}
	testutil.Eventually(t, "another client is served", func() bool { return n.Get("/a", "X-Caller", "bob").Status == 200 })
}

// A request is not queued if its reservation is due after the middleware's deadline.
func TestTimeLimitOfMiddlewareHoldsInQueue(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"timeout": withDeadline(10 * time.Second)}, slowQueue)
	for _, want := range []int{200, 429} {
		if resp := n.Get("/timeout/a", "X-Caller", "ann"); resp.Status != want {
			t.Errorf("got %d and %s, want %d", resp.Status, resp.Body, want)
		}
	}
}

// A slow upstream causes a 504 whether or not the request was queued.
func TestUpstreamTimeoutAfterWaitBehindMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"next": next}, `, timeout_ms: 50, rate_limit: {key_by: "header:X-Caller", rps: 50, burst: 1, wait_ms: 60000}`)
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			if resp := n.Get("/next/a?delay_ms=60000", "X-Caller", "ann"); resp.Status != 504 {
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
	upstream := harness.StartUpstream(t)
	n := harness.StartWithMiddleware(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
global_rate_limit: {`+harness.QuotasAtNoon("quota: 10, per: month")+`}
routes:
  - {path: /queue, upstream: "`+upstream.URL+`", middleware: [next], rate_limit: {key_by: ip, concurrency: 1, wait_ms: 10}}
  - {path: /other, respond: {}}
`, gateway.Middleware{"next": next})
	open(t, client(t, false), "GET", n.URL("/queue?sse=1000&every_ms=1000"), "") // keeps the only permit
	admitted := 1
	for range 20 {
		if resp := n.Get("/queue"); resp.Status != 429 {
			t.Fatalf("got status %d, want 429", resp.Status)
		}
		if n.Get("/other").Status == 200 {
			admitted++
		}
	}
	if admitted != 10 {
		t.Errorf("%d requests were admitted, want the 10 of the quota", admitted)
	}
}

func withDeadline(timeout time.Duration) fiber.Handler {
	return func(c fiber.Ctx) error {
		ctx, cancel := context.WithTimeout(c.Context(), timeout)
		defer cancel()
		c.SetContext(ctx)
		return c.Next()
	}
}

// The deadline applies until the response begins. Its body is sent after the middleware has cancelled its context.
func TestDeadlineOfMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"short": withDeadline(10 * time.Millisecond), "long": withDeadline(time.Minute)}, "")
	n.Get("/short/a?delay_ms=600000").CheckProblem(t, 504, "upstream-timeout")
	if resp := n.Get("/long/a?size=5000000"); len(resp.Body) != 5_000_000 {
		t.Errorf("got status %d and %d bytes", resp.Status, len(resp.Body))
	}
}
