package gateway_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// One client can use a quarter of max_buffered_bytes, which is 256 KiB here. A request body that a middleware reads
// needs twice its size: for the gateway's buffer, and for fasthttp's copy.
func TestMemoryForBodiesIsBounded(t *testing.T) {
	t.Parallel()
	waiting := make(chan struct{}, 100)
	release := make(chan struct{})
	middleware := gateway.Middleware{
		"ignores": passOn,
		"reads": func(c fiber.Ctx) error {
			c.Body()
			if c.Query("wait") != "" {
				waiting <- struct{}{}
				<-release
			}
			return c.Next()
		},
		"response": func(c fiber.Ctx) error {
			err := c.Next()
			c.Set("X-Size", strconv.Itoa(len(c.Response().Body())))
			return err
		},
	}
	routes := routePerMiddleware(middleware, "max_body_bytes: unlimited")
	node := startRoutes(t, harness.StartUpstream(t), middleware, routes, "max_buffered_bytes: 1048576")
	send := func(path string, size int) harness.Response {
		return harness.Request(t, "POST", node.URL(path), strings.Repeat("x", size))
	}

	// 100 kB need 200 kB and fit, and a second time only if the first request has released them. It does so after the
	// client has received the whole response, so the test has to wait.
	for range 2 {
		testutil.Eventually(t, "there is enough memory", func() bool { return send("/reads", 100_000).Status == 200 })
	}

	// 200 kB need 400 kB and never fit, but only a body that a middleware reads needs memory.
	testutil.Eventually(t, "200 kB need too much memory", func() bool { return send("/reads", 200_000).Status == 413 })
	if got := nodetest.Received(t, send("/ignores", 500_000)); got.BodyBytes != 500_000 {
		t.Errorf("a body that no middleware reads was not forwarded: %d bytes", got.BodyBytes)
	}

	// While one body holds 200 kB, a second would fit by itself but not beside it. So it gets a 503 instead of a 413.
	done := make(chan int, 1)
	go func() {
		status := 503 // the memory of the last request may not be free yet
		for status == 503 && t.Context().Err() == nil {
			status = send("/reads?wait=1", 100_000).Status
		}
		done <- status
	}()
	testutil.Receive(t, "the middleware has read the first body", waiting)
	if resp := send("/reads", 100_000); resp.Status != 503 || resp.Header.Get("Retry-After") == "" {
		t.Errorf("a second body at the same time got %d, want 503", resp.Status)
	}
	close(release)
	if status := <-done; status != 200 {
		t.Errorf("the first body got %d", status)
	}

	// A response needs each byte once, so 200 kB fit and 300 kB do not.
	testutil.Eventually(t, "a middleware can read a response, and the client gets it, too", func() bool {
		resp := node.Get("/response?size=200000")
		return resp.Header.Get("X-Size") == "200000" && len(resp.Body) == 200_000
	})
	testutil.Eventually(t, "a response that can never fit is a 500", func() bool {
		return node.Get("/response?size=300000").Status == 500
	})
	nodetest.WaitForLog(t, node, "a middleware reads a response that is too large")
}

// Each middleware waits until the route's timeout cancels its context: before the upstream, instead of it, or after it.
func TestRouteTimeoutEndsMiddlewareWithA504(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"slow": func(c fiber.Ctx) error {
			<-c.Context().Done()
			return c.Next()
		},
		"returns": func(c fiber.Ctx) error {
			<-c.Context().Done()
			return c.Context().Err()
		},
		"late": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			<-c.Context().Done()
			return c.Context().Err()
		},
	}, "timeout_ms: 50")

	for _, path := range []string{"/slow/a", "/returns/a", "/late/a"} {
		if resp := node.Get(path); resp.Status != 504 {
			t.Errorf("%s: got %d, want 504", path, resp.Status)
		}
	}
}

// Otherwise, each request would wait for an upstream that does not respond any more.
func TestBreakerOpensAfterTimeoutsBehindMiddleware(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"next": passOn}, "timeout_ms: 50")

	// Each request times out with a 504. After 5 failures, the default, the breaker opens and responds with 503.
	testutil.Eventually(t, "the breaker is open",
		func() bool { return node.Get("/next/a?delay_ms=60000").Status == 503 })
}

// When a middleware reads a form, each field needs 100 bytes of memory (bytesPerField). A client can use a quarter of
// max_buffered_bytes, which is 1 MiB here.
func TestMemoryForFormsIsBounded(t *testing.T) {
	t.Parallel()
	readForm := func(c fiber.Ctx) error { return c.SendString(c.FormValue("last")) }
	node := harness.StartWithMiddleware(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, max_buffered_bytes: 4194304}
admin: {port: 0}
routes: [{path: /form, respond: {}, middleware: [form]}]
`, gateway.Middleware{"form": readForm})

	f := func(name, field string, want int) {
		t.Run(name, func(t *testing.T) {
			const contentType = "Application/x-www-form-urlencoded-1" // an odd spelling must not avoid the bound
			body := strings.Repeat(field, 100_000/len(field)) + "last=1"

			resp := harness.Request(t, "POST", node.URL("/form"), body, "Content-Type", contentType)

			if resp.Status != want {
				t.Errorf("got %d, want %d", resp.Status, want)
			}
		})
	}

	f("100 kB in long fields", "a="+strings.Repeat("x", 100)+"&", 200) // 970 fields need 97 kB
	f("100 kB in tiny fields", "a&", 413)                              // 50,000 fields need 5 MB
}
