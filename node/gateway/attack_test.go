package gateway_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// guard admits requests with a header, like a middleware that checks signatures.
func guard(c fiber.Ctx) error {
	if c.Get("X-Signature") != "right" {
		return fiber.ErrUnauthorized
	}
	return c.Next()
}

// A client with many failed attempts is locked out briefly. Its rejected requests must release their concurrency
// permits.
func TestLockedOutClientsLeakNoPermits(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	clock := testutil.NewClock(time.Now())
	n := harness.StartWithOptions(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
redis: {addrs: ["`+redis.Addr+`"], timeout_ms: 1000}
routes: [{path: /a, upstream: "`+upstream.URL+`", middleware: [guard], rate_limit: {key_by: ip, concurrency: 5}}]
`, node.Options{
		Now:        clock.Now,
		Middleware: middleware.NewSet(gateway.Middleware{"guard": guard}),
	})
	harness.WaitForRedis(t, n)
	for range 150 {
		n.Get("/a")
	}
	clock.Advance(2 * time.Second) // the client is no longer locked out
	testutil.Eventually(t, "no request is in progress", func() bool { return n.Get("/a", "X-Signature", "right").Status == 200 })
}

// Requests that a middleware rejects must not use up the global limit.
func TestRejectionsDoNotUseTheGlobalLimit(t *testing.T) {
	t.Parallel()
	start := time.Now()
	n := harness.StartWithOptions(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
global_rate_limit: {rate: 1, per: day, burst: 10}
routes: [{path: /a, respond: {}, middleware: [guard], rate_limit: {key_by: "header:X-Partner", rate: 1, per: day, burst: 2}}]
`, node.Options{Now: func() time.Time { return start }, Middleware: middleware.NewSet(gateway.Middleware{"guard": guard})})
	for range 15 {
		n.Get("/a")                                                  // rejected by the middleware
		n.Get("/a", "X-Signature", "right", "X-Partner", "too-many") // and mostly by the limit of the partner
	}
	if resp := n.Get("/a", "X-Signature", "right", "X-Partner", "other"); resp.Status != 200 {
		t.Errorf("another client got %d, want 200", resp.Status)
	}
}

// Upstreams trust headers that a middleware sets, so clients cannot remove them, or add others that many servers
// confuse with them.
func TestHeadersOfMiddlewareCannotBeForged(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"tenant": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Tenant-Id", "verified")
		return c.Next()
	}}, "")
	for _, forged := range [][2]string{
		{"X-Tenant-Id", "forged"},
		{"X_tenant_id", "forged"},
		{"X-Tenant_Id", "forged"},
		{"Connection", "X-Tenant-Id"},
		{"Connection", "keep-alive, x-tenant-id"},
		{"Connection", "close, X-Tenant-Id"},
	} {
		t.Run(testutil.CaseName(forged), func(t *testing.T) {
			got := received(t, n.For(t).Get("/tenant/a", forged[0], forged[1], "X_Other", "1"))
			var values []string
			for name, value := range got.Headers {
				if strings.EqualFold(strings.ReplaceAll(name, "_", "-"), "X-Tenant-Id") {
					values = append(values, value...)
				}
			}
			if len(values) != 1 || values[0] != "verified" || len(got.Headers["X_other"]) != 1 {
				t.Errorf("%v: the upstream got %v, want only that of the middleware", forged, got.Headers)
			}
		})
	}
}

// A middleware that reads a cookie must not change what the upstream gets. One that sets a cookie does.
func TestCookiesPassMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{
		"reads": func(c fiber.Ctx) error {
			_ = c.Cookies("b")
			return c.Next()
		},
		"sets": func(c fiber.Ctx) error {
			c.Request().Header.SetCookie("b", "2")
			return c.Next()
		},
	}, "")
	for name, want := range map[string]string{"reads": `a={"x":"1","y":2}; b="1"`, "sets": `b=2; a={"x":"1","y":2}`} {
		t.Run(name, func(t *testing.T) {
			got := received(t, n.For(t).Get("/"+name+"/a", "Cookie", `a={"x":"1","y":2}; b="1"`))
			if cookies := got.Headers["Cookie"]; len(cookies) != 1 || cookies[0] != want {
				t.Errorf("%s: the upstream got the cookies %q, want %s", name, cookies, want)
			}
		})
	}
}

// Fiber's timeout middleware writes its response just as the upstream fails, because both have the same deadline. If
// the gateway changed it then, a buffer could belong to two responses.
func TestFailedUpstreamLeavesTheResponseToMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"fallback": func(c fiber.Ctx) error {
		if err := c.SendString("the fallback"); err != nil {
			return err
		}
		_ = c.Next()
		return nil
	}}, "")
	if resp := n.Get("/fallback/a?reset=1"); resp.Status != 200 || resp.Body != "the fallback" {
		t.Errorf("got %d and %q, want that of the middleware", resp.Status, resp.Body)
	}
}

// An attacker who has captured a signed body must not be able to prepend data to it. The first middleware reads the
// beginning of the body, and gives up because it is not a form.
func TestSignatureCoversTheWholeBody(t *testing.T) {
	t.Parallel()
	form := func(c fiber.Ctx) error {
		_ = c.FormValue("csrf")
		return c.Next()
	}
	size := func(c fiber.Ctx) error {
		c.Set("X-Size", strconv.Itoa(len(c.Body())))
		return c.Next()
	}
	upstream := harness.StartUpstream(t)
	n := startRoutes(t, upstream, gateway.Middleware{"form": form, "size": size}, `[{path: /a, upstream: "${UPSTREAM}", middleware: [form, size]}]`)
	for _, length := range []int{5000, 50_000} {
		resp := harness.Request(t, "POST", n.URL("/a"), strings.Repeat("x", length), "Content-Type", "multipart/form-data; boundary=b")
		if got := received(t, resp); resp.Header.Get("X-Size") != strconv.Itoa(length) || len(got.Body) != length {
			t.Errorf("the middleware saw %s bytes, and the upstream got %d, want %d", resp.Header.Get("X-Size"), len(got.Body), length)
		}
	}
}

// Otherwise, a client could provoke an error that a cache then sends to everybody.
func TestErrorsAreNotCached(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"cache": func(c fiber.Ctx) error {
		for _, name := range []string{"Cache-Control", "CDN-Cache-Control", "Cloudflare-CDN-Cache-Control", "Surrogate-Control", "X-Accel-Expires"} {
			c.Set(name, "max-age=60")
		}
		return c.Next()
	}}, "")
	resp := n.Get("/cache/a?reset=1")
	for name, values := range resp.Header {
		if values[0] == "max-age=60" {
			t.Errorf("an error with status %d has the header %s: %s", resp.Status, name, values[0])
		}
	}
	if resp := n.Get("/cache/a"); resp.Header.Get("Cdn-Cache-Control") != "max-age=60" {
		t.Errorf("a response has the headers %v, want those of the middleware", resp.Header)
	}
}
