package gateway_test

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// With 1 MiB for all clients, one can use 256 KiB. Each byte of a body needs two.
func TestMemoryForBodiesIsBounded(t *testing.T) {
	t.Parallel()
	waiting := make(chan struct{}, 100)
	release := make(chan struct{})
	middleware := gateway.Middleware{
		"ignores": func(c fiber.Ctx) error { return c.Next() },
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
	upstream := harness.StartUpstream(t)
	config := "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, max_buffered_bytes: 1048576}\nadmin: {port: 0}\nroutes:\n"
	for _, name := range slices.Sorted(maps.Keys(middleware)) {
		config += `  - {path: "/` + name + `", upstream: "` + upstream.URL + `", middleware: [` + name + `], max_body_bytes: unlimited}` + "\n"
	}
	n := harness.StartWithMiddleware(t, config, middleware)
	send := func(path string, size int) harness.Response {
		return harness.Request(t, "POST", n.URL(path), strings.Repeat("x", size))
	}
	// A request releases its memory only after the client has received the whole response.
	waitForMemory := func() {
		t.Helper()
		testutil.Eventually(t, "there is enough memory", func() bool {
			return send("/reads", 100_000).Status == 200
		})
	}
	waitForMemory()
	waitForMemory()
	testutil.Eventually(t, "200 kB need too much memory", func() bool { return send("/reads", 200_000).Status == 413 })
	if got := received(t, send("/ignores", 500_000)); got.BodyBytes != 500_000 {
		t.Errorf("a body that no middleware reads was not forwarded: %d bytes", got.BodyBytes)
	}

	// A client that uses its whole share gets a 503 for further bodies.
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

	testutil.Eventually(t, "a middleware can read a response, and the client gets it, too", func() bool {
		resp := n.Get("/response?size=200000")
		return resp.Header.Get("X-Size") == "200000" && len(resp.Body) == 200_000
	})
	testutil.Eventually(t, "a response that can never fit is a 500", func() bool { return n.Get("/response?size=300000").Status == 500 })
	testutil.Eventually(t, "the log says why", func() bool { return n.Log.Line("a middleware reads a response that is too large") != "" })
}

func TestTimeLimitOfMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{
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
	}, ", timeout_ms: 50")
	for _, path := range []string{"/slow/a", "/returns/a", "/late/a"} {
		if resp := n.Get(path); resp.Status != 504 {
			t.Errorf("%s: got %d, want 504", path, resp.Status)
		}
	}
}

// Otherwise, each request would wait for an upstream that does not respond any more.
func TestBreakerOpensAfterTimeoutsBehindMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"next": func(c fiber.Ctx) error { return c.Next() }}, ", timeout_ms: 50")
	testutil.Eventually(t, "the breaker is open", func() bool { return n.Get("/next/a?delay_ms=60000").Status == 503 })
}

// A form of 100 kB can have 50,000 fields, and each needs about 150 bytes when a middleware reads one.
func TestMemoryForFormsIsBounded(t *testing.T) {
	t.Parallel()
	n := harness.StartWithMiddleware(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, max_buffered_bytes: 4194304}
admin: {port: 0}
routes: [{path: /form, respond: {}, middleware: [form]}]
`, gateway.Middleware{"form": func(c fiber.Ctx) error { return c.SendString(c.FormValue("last")) }})
	for field, want := range map[string]int{"a=" + strings.Repeat("x", 100) + "&": 200, "a&": 413} {
		t.Run(testutil.CaseName(field), func(t *testing.T) {
			body := strings.Repeat(field, 100_000/len(field)) + "last=1"
			if resp := harness.Request(t, "POST", n.URL("/form"), body, "Content-Type", "Application/x-www-form-urlencoded-1"); resp.Status != want {
				t.Errorf("fields like %.10s: got %d, want %d", field, resp.Status, want)
			}
		})
	}
}
