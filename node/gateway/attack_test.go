package gateway_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A client with many failed attempts is locked out briefly. Its rejected requests must release their concurrency
// permits.
func TestLockedOutClientsLeakNoPermits(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	node, clock := startWithClock(t, gateway.Middleware{"guard": guard}, `
redis: {addrs: ["`+redis.Addr+`"], timeout_ms: 1000}
routes:
  - path: /a
    upstream: "`+upstream.URL+`"
    middleware: [guard]
    rate_limit: {key_by: ip, concurrency: 5}
`)
	harness.WaitForRedis(t, node)

	// The guard rejects requests without a signature. The lockout begins after 120 of them: the bursts of the two
	// built-in limits, failedAuthRPS (20) and floodRPS (100). The other 30 would use up the 5 permits if they leaked.
	for range 150 {
		node.Get("/a")
	}
	clock.Advance(2 * time.Second) // ends the lockout, because both limits refill within a second

	testutil.Eventually(t, "a signed request gets a permit", func() bool {
		return node.Get("/a", "X-Signature", "right").Status == 200
	})
}

// Requests that a middleware rejects must not use up the global limit.
func TestRejectionsDoNotUseTheGlobalLimit(t *testing.T) {
	t.Parallel()
	node, _ := startWithClock(t, gateway.Middleware{"guard": guard}, `
global_rate_limit: {rate: 1, per: day, burst: 10}
routes:
  - path: /a
    respond: {}
    middleware: [guard]
    rate_limit: {key_by: "header:X-Partner", rate: 1, per: day, burst: 2}
`)

	// The middleware rejects 15 requests, and the partner's limit 13 of 15. Either would exceed the global burst of 10.
	for range 15 {
		node.Get("/a")
		node.Get("/a", "X-Signature", "right", "X-Partner", "too-many")
	}

	if resp := node.Get("/a", "X-Signature", "right", "X-Partner", "other"); resp.Status != 200 {
		t.Errorf("another client got %d, want 200", resp.Status)
	}
}

// Upstreams trust headers that a middleware sets, so clients cannot remove them, or add others that many servers
// confuse with them.
func TestHeadersOfMiddlewareCannotBeForged(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"tenant": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Tenant-Id", "verified")
		return c.Next()
	}})

	for _, forged := range [][2]string{
		{"X-Tenant-Id", "forged"},
		{"X_tenant_id", "forged"},
		{"X-Tenant_Id", "forged"},
		// A proxy removes the headers that Connection names.
		{"Connection", "X-Tenant-Id"},
		{"Connection", "keep-alive, x-tenant-id"},
		{"Connection", "close, X-Tenant-Id"},
	} {
		t.Run(testutil.CaseName(forged), func(t *testing.T) {
			// X_Other shows that an underscore alone is no reason to drop a header.
			got := nodetest.Received(t, node.For(t).Get("/tenant/a", forged[0], forged[1], "X_Other", "1"))

			var values []string
			for name, value := range got.Headers {
				if strings.EqualFold(strings.ReplaceAll(name, "_", "-"), "X-Tenant-Id") {
					values = append(values, value...)
				}
			}
			if !slices.Equal(values, []string{"verified"}) {
				t.Errorf("the upstream got the tenants %q, want only the middleware's", values)
			}
			if len(got.Headers["X_other"]) != 1 {
				t.Errorf("the upstream got %v, want the unrelated X_Other too", got.Headers)
			}
		})
	}
}

// A middleware that reads a cookie must not change what the upstream gets. One that sets a cookie does.
func TestCookiesPassMiddleware(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"reads": func(c fiber.Ctx) error {
			_ = c.Cookies("b")
			return c.Next()
		},
		"sets": func(c fiber.Ctx) error {
			c.Request().Header.SetCookie("b", "2")
			return c.Next()
		},
	})

	// fasthttp would drop the cookie with JSON, and the quotes of b, if it parsed and wrote them. The gateway adds
	// the dropped cookie again, so after a change it comes last.
	const sent = `a={"x":"1","y":2}; b="1"`
	for name, want := range map[string]string{"reads": sent, "sets": `b=2; a={"x":"1","y":2}`} {
		t.Run(name, func(t *testing.T) {
			got := nodetest.Received(t, node.For(t).Get("/"+name+"/a", "Cookie", sent))
			if cookies := got.Headers["Cookie"]; len(cookies) != 1 || cookies[0] != want {
				t.Errorf("%s: the upstream got the cookies %q, want %s", name, cookies, want)
			}
		})
	}
}

// If the upstream fails, the gateway must not touch what a middleware has written. Fiber's timeout middleware writes
// its response at that very moment, because both have the same deadline, and a buffer could then belong to two
// responses.
func TestFailedUpstreamLeavesTheResponseToMiddleware(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"fallback": func(c fiber.Ctx) error {
		if err := c.SendString("the fallback"); err != nil {
			return err
		}
		_ = c.Next()
		return nil
	}})

	resp := node.Get("/fallback/a?reset=1") // the upstream resets the connection

	if resp.Status != 200 || resp.Body != "the fallback" {
		t.Errorf("got %d and %q, want the middleware's fallback", resp.Status, resp.Body)
	}
}

// An attacker who has captured a signed body must not be able to prepend data to it. The first middleware reads the
// beginning of the body, and gives up because it is not a form. The second stands for one that checks a signature, and
// must still see every byte that the upstream gets.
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
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"form": form, "size": size}, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", middleware: [form, size]}
`)

	for _, length := range []int{5000, 50_000} { // below and above the 8 KiB that arrive with the header
		notAForm := strings.Repeat("x", length)
		resp := harness.Request(t, "POST", node.URL("/a"), notAForm, "Content-Type", "multipart/form-data; boundary=b")

		if got := resp.Header.Get("X-Size"); got != strconv.Itoa(length) {
			t.Errorf("the second middleware saw %s bytes, want %d", got, length)
		}
		if got := len(nodetest.Received(t, resp).Body); got != length {
			t.Errorf("the upstream got %d bytes, want %d", got, length)
		}
	}
}

// An error of the gateway loses the caching headers that a middleware has set. Otherwise, a client could provoke an
// error that a cache then sends to everybody.
func TestErrorsAreNotCached(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"cache": func(c fiber.Ctx) error {
		for _, name := range []string{
			"Cache-Control", "CDN-Cache-Control", "Cloudflare-CDN-Cache-Control", "Surrogate-Control",
			"X-Accel-Expires",
		} {
			c.Set(name, "max-age=60")
		}
		return c.Next()
	}})

	resp := node.Get("/cache/a?reset=1") // the upstream resets the connection
	for name, values := range resp.Header {
		if values[0] == "max-age=60" {
			t.Errorf("an error with status %d has the header %s: %s", resp.Status, name, values[0])
		}
	}

	// Without an error, the headers stay.
	if resp := node.Get("/cache/a"); resp.Header.Get("Cdn-Cache-Control") != "max-age=60" {
		t.Errorf("a successful response has the headers %v, want those of the middleware", resp.Header)
	}
}
