package gateway_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

// start runs a node whose route /NAME/* has the middleware of this name, and further options.
func start(tb testing.TB, middleware gateway.Middleware, options string) (*harness.Node, *harness.Upstream) {
	tb.Helper()
	upstream := harness.StartUpstream(tb)
	routes := "routes:\n"
	for _, name := range slices.Sorted(maps.Keys(middleware)) {
		routes += `  - {path: "/` + name + `/*", upstream: "${UPSTREAM}", middleware: [` + name + `]` + options + "}\n"
	}
	return harness.StartWithMiddleware(tb, "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\n"+routes, middleware, "UPSTREAM="+upstream.URL), upstream
}

// received returns the request as the upstream received it and echoed it in its response.
func received(tb testing.TB, resp harness.Response) echoserver.Answer {
	tb.Helper()
	if resp.Status != 200 {
		tb.Fatalf("got status %d and %s, want the response of the upstream", resp.Status, resp.Body)
	}
	var request echoserver.Answer
	resp.JSON(tb, &request)
	return request
}

func tenant(c fiber.Ctx) error {
	if c.Get("X-Customer") == "" {
		return fiber.NewError(fiber.StatusBadRequest, "X-Customer is missing.")
	}
	if err := c.Next(); err != nil {
		return err
	}
	c.Set("X-Served-For", c.Get("X-Customer"))
	return nil
}

func TestMiddleware(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, gateway.Middleware{"tenant": tenant}, "")
	resp := n.Get("/tenant/a")
	if resp.Status != 400 || !strings.Contains(resp.Body, `"title":"X-Customer is missing."`) || upstream.Count() != 0 {
		t.Errorf("without a tenant: got %d and %s after %d requests to the upstream, want a 400 with the message", resp.Status, resp.Body, upstream.Count())
	}
	testutil.Eventually(t, "the log names the middleware", func() bool {
		return n.Log.Line(`"status":400`, `middleware tenant: X-Customer is missing.`) != ""
	})
	resp = n.Get("/tenant/a?b=c", "X-Customer", "acme")
	if got := received(t, resp); got.URI != "/tenant/a?b=c" || resp.Header.Get("X-Served-For") != "acme" {
		t.Errorf("got %+v and the headers %v", got, resp.Header)
	}
}

func TestMiddlewareReadsTheBody(t *testing.T) {
	t.Parallel()
	sign := func(c fiber.Ctx) error {
		hash := hmac.New(sha256.New, []byte("secret"))
		hash.Write(c.Body())
		if hex.EncodeToString(hash.Sum(nil)) != c.Get("X-Signature") {
			return errors.New("the signature is wrong")
		}
		gateway.SetUser(c, "partner", nil)
		return c.Next()
	}
	n, _ := start(t, gateway.Middleware{"sign": sign}, `, max_body_bytes: 1000000, rate_limit: [{key_by: user, rate: 1, per: day, burst: 6}]`)
	for _, size := range []int{0, 10, 8 << 10, 8<<10 + 1, 100_000, 999_999} {
		body := strings.Repeat("x", size)
		hash := hmac.New(sha256.New, []byte("secret"))
		hash.Write([]byte(body))
		resp := harness.Request(t, "POST", n.URL("/sign/a"), body, "X-Signature", hex.EncodeToString(hash.Sum(nil)))
		if got := received(t, resp); got.Body != body {
			t.Errorf("the upstream got %d bytes, want %d", len(got.Body), size)
		}
	}
}

func TestMiddlewareCanIgnoreTheBody(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"next": func(c fiber.Ctx) error { return c.Next() }}, ", max_body_bytes: 1000000")
	for _, size := range []int{10, 8<<10 + 1, 999_999} {
		body := strings.Repeat("x", size)
		if got := received(t, harness.Request(t, "POST", n.URL("/next/a"), body)); got.Body != body {
			t.Errorf("the upstream got %d bytes, want %d", len(got.Body), size)
		}
	}
}

// Fiber's timeout middleware is not supported. If somebody uses it anyway, the request ends although the handler runs on.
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
			c.Response().Body()
			c.Set("X-Late", "1")
		}
		return err
	}
	slow := timeout.New(handler, timeout.Config{Timeout: 50 * time.Millisecond})
	quick := timeout.New(handler, timeout.Config{Timeout: time.Minute})
	n, _ := start(t, gateway.Middleware{"slow": slow, "quick": quick}, "")
	if resp := n.Get("/quick/a"); resp.Status != 200 {
		t.Errorf("a quick request got %d and %s", resp.Status, resp.Body)
	}
	// No handler returns by itself. One that returned at the deadline would race with Fiber's timer, and might get a 408.
	for _, query := range []string{"slow=before", "slow=after", "slow=after&size=1000000", "slow=after&delay_ms=10000"} {
		for range 3 {
			if resp := n.Get("/slow/a?" + query); resp.Status != 504 {
				t.Errorf("%s: got %d and %s, want a 504", query, resp.Status, resp.Body)
			}
		}
	}
}
