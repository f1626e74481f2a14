package gateway_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMiddlewareRejectsOrPassesARequest(t *testing.T) {
	t.Parallel()
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"tenant": tenant})

	// The client and the log get the message of the middleware's error.
	resp := node.Get("/tenant/a")
	if resp.Status != 400 || !strings.Contains(resp.Body, `"title":"X-Customer is missing."`) {
		t.Errorf("without a customer: got %d and %s, want a 400 with the message", resp.Status, resp.Body)
	}
	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream got %d rejected requests", got)
	}
	nodetest.WaitForLog(t, node, `"status":400`, "middleware tenant: X-Customer is missing.")

	resp = node.Get("/tenant/a?b=c", "X-Customer", "acme")
	if got := nodetest.Received(t, resp).URI; got != "/tenant/a?b=c" {
		t.Errorf("the upstream got %s, want /tenant/a?b=c", got)
	}
	if got := resp.Header.Get("X-Served-For"); got != "acme" {
		t.Errorf("got X-Served-For: %q, want acme", got)
	}
}

func TestUpstreamGetsTheBodyWhoseSignatureAMiddlewareHasChecked(t *testing.T) {
	t.Parallel()
	signature := func(body []byte) string {
		hash := hmac.New(sha256.New, []byte("secret"))
		hash.Write(body)
		return hex.EncodeToString(hash.Sum(nil))
	}
	verify := func(c fiber.Ctx) error {
		if signature(c.Body()) != c.Get("X-Signature") {
			return errors.New("the signature is wrong")
		}
		gateway.SetUser(c, "partner", nil)
		return c.Next()
	}
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"verify": verify},
		"max_body_bytes: 1000000",
		"rate_limit: [{key_by: user, rate: 1, per: day, burst: 6}]") // for SetUser's user: one for each request below

	// A body of up to 8 KiB is read with the header, and a larger one is streamed. The last size is just below
	// max_body_bytes.
	for _, size := range []int{0, 10, 8 << 10, 8<<10 + 1, 100_000, 999_999} {
		body := strings.Repeat("x", size)

		resp := harness.Request(t, "POST", node.URL("/verify/a"), body, "X-Signature", signature([]byte(body)))

		if got := nodetest.Received(t, resp); got.Body != body {
			t.Errorf("the upstream got %d bytes, want %d", len(got.Body), size)
		}
	}
}

func TestMiddlewareCanIgnoreTheBody(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"next": passOn}, "max_body_bytes: 1000000")

	// A body of up to 8 KiB is read with the header, and a larger one is streamed. The last size is just below
	// max_body_bytes.
	for _, size := range []int{10, 8<<10 + 1, 999_999} {
		body := strings.Repeat("x", size)
		if got := nodetest.Received(t, harness.Request(t, "POST", node.URL("/next/a"), body)); got.Body != body {
			t.Errorf("the upstream got %d bytes, want %d", len(got.Body), size)
		}
	}
}

// Fiber's timeout middleware is not supported. If somebody uses it anyway, the request ends with a 504 although the
// handler runs on.
func TestAbandonedHandlerEndsItsRequest(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	defer close(release)
	handler := func(c fiber.Ctx) error {
		if c.Query("slow") == "before" {
			<-release
		}
		err := c.Next()
		if c.Query("slow") == "after" {
			<-release
			// When the test ends, the handler touches the response of a request that is long over.
			c.Response().Body()
			c.Set("X-Late", "1")
		}
		return err
	}
	slow := timeout.New(handler, timeout.Config{Timeout: 50 * time.Millisecond})
	quick := timeout.New(handler, timeout.Config{Timeout: time.Minute})
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"slow": slow, "quick": quick})

	// Within its time, the same handler works.
	if resp := node.Get("/quick/a"); resp.Status != 200 {
		t.Errorf("a quick request got %d and %s", resp.Status, resp.Body)
	}

	// The handler hangs before the upstream, after a small response, or after a streamed one; in the last case, the
	// upstream is too slow as well. No handler returns by itself: one that returned at the deadline would race with
	// Fiber's timer, and might get a 408.
	queries := []string{"slow=before", "slow=after", "slow=after&size=1000000", "slow=after&delay_ms=10000"}
	for _, query := range queries {
		for range 3 { // the route must keep working while earlier handlers still hang
			if resp := node.Get("/slow/a?" + query); resp.Status != 504 {
				t.Errorf("%s: got %d and %s, want a 504", query, resp.Status, resp.Body)
			}
		}
	}
}
