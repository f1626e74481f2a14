package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// docs/reference/middleware.md has a table of what middleware can change.
func TestMiddlewareCanChangeHeadersBodiesAndTheStatus(t *testing.T) {
	t.Parallel()
	change := func(c fiber.Ctx) error {
		seen := strings.Join([]string{c.Method(), c.Path(), c.Query("a"), c.IP(), string(c.Body())}, " ")
		c.Request().Header.Set("X-Added", "1")
		c.Request().Header.Del("X-Removed")
		seen += " " + c.Hostname() // not the X-Forwarded-Host of an untrusted client
		c.Request().SetBodyString("changed")
		c.Set("X-Before", "1")

		if err := c.Next(); err != nil {
			return err
		}

		c.Set("X-Seen", seen)
		c.Status(fiber.StatusAccepted)
		return c.SendString("was: " + string(c.Response().Body()))
	}
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"change": change})

	resp := harness.Request(t, "POST", node.URL("/change/x?a=1"), "original",
		"X-Removed", "1", "X-Forwarded-Host", "forged")

	// The method, the path, the parameter a, the client's address, the body and the host.
	if got, want := resp.Header.Get("X-Seen"), "POST /change/x 1 127.0.0.1 original 127.0.0.1"; got != want {
		t.Errorf("the middleware has seen %q, want %q", got, want)
	}
	if resp.Header.Get("X-Before") != "1" {
		t.Errorf("the response has the headers %v, want X-Before, which was set before c.Next", resp.Header)
	}
	echo, isChanged := strings.CutPrefix(resp.Body, "was: ")
	if resp.Status != 202 || !isChanged {
		t.Errorf("got %d and %s, want the changed response", resp.Status, resp.Body)
	}

	// Behind the prefix is the request as the upstream has received it.
	got := nodetest.Received(t, harness.Response{Status: 200, Header: resp.Header, Body: echo})
	if got.Method != "POST" || got.URI != "/change/x?a=1" {
		t.Errorf("the upstream got %s %s, want the client's method and target", got.Method, got.URI)
	}
	if got.Body != "changed" {
		t.Errorf("the upstream got the body %q, want the middleware's", got.Body)
	}
	if got.Headers["X-Added"] == nil || got.Headers["X-Removed"] != nil {
		t.Errorf("the upstream got the headers %v, want X-Added and no X-Removed", got.Headers)
	}
}

// The route and its access rules were chosen for the original method, host, path and query.
func TestChangedTargetIsAnError(t *testing.T) {
	t.Parallel()

	// Each name begins with the part of the request that changes.
	changes := map[string]func(fiber.Ctx){
		"method":   func(c fiber.Ctx) { c.Method("PUT") },
		"method-2": func(c fiber.Ctx) { c.Request().Header.SetMethod("PUT") },
		"host":     func(c fiber.Ctx) { c.Request().SetHost("other") },
		"host-2":   func(c fiber.Ctx) { c.Request().Header.Set("Host", "other") },
		"path":     func(c fiber.Ctx) { c.Path("/other") },
		"path-2":   func(c fiber.Ctx) { c.Request().SetRequestURI("/other?a=1") },
		"path-3":   func(c fiber.Ctx) { c.Request().Header.SetRequestURI("/other?a=1") },
		"query":    func(c fiber.Ctx) { c.Request().URI().QueryArgs().Del("a") },
		"query-2":  func(c fiber.Ctx) { c.Request().URI().SetQueryString("a=2") },
	}
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"change": func(c fiber.Ctx) error {
		changes[c.Get("X-Change")](c)
		return c.Next()
	}})

	for name := range changes {
		resp := node.Get("/change/x?a=1", "X-Change", name, "X-Request-Id", "id-"+name)

		resp.CheckProblem(t, 500, "internal")
		part, _, _ := strings.Cut(name, "-")
		nodetest.WaitForLog(t, node, `"id-`+name+`"`, "a middleware has changed the "+part)
	}
	if upstream.Count() != 0 {
		t.Errorf("the upstream got %d requests, want none", upstream.Count())
	}
}

// Reading the target makes fasthttp parse and normalize it. That must not count as a change.
func TestReadingTheTargetIsNoChange(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"read": func(c fiber.Ctx) error {
			c.Query("a")
			c.Request().RequestURI()
			return c.Next()
		},
		"same": func(c fiber.Ctx) error {
			c.Request().SetRequestURI(strings.Clone(c.OriginalURL()))
			return c.Next()
		},
	})

	// These invite normalizing: an empty query, escapes, empty parameters, and the host's case and port.
	for _, route := range []string{"/read", "/same"} {
		for _, rest := range []string{"/x?", "/a%20b:c/%C3%A4?a=b%20c+d&&e&f=&=g&h=%7e,http://i/"} {
			nodetest.Received(t, node.Get(route+rest, "Host", "Example.com:80")) // fails unless the upstream responds
		}
	}
}

func TestResponseThatBreaksOffWhileMiddlewareReadsItIsA502(t *testing.T) {
	t.Parallel()
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"reads": readResponse})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "200000")
		w.Write(make([]byte, 100_000)) // only half of what it has announced
	})

	node.Get("/reads/x").CheckProblem(t, 502, "upstream-failed")
}

// A client that sends a header twice must not keep its second value. This is the middleware Stamp of
// docs/guides/middleware.md.
func TestSetReplacesAllHeadersOfTheClient(t *testing.T) {
	t.Parallel()

	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"stamp": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Stamp", "mine")
		return c.Next()
	}})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, strings.Join(r.Header.Values("X-Stamp"), ", "))
	})

	const request = "GET /stamp/a HTTP/1.1\r\nHost: a\r\nX-Stamp: first\r\nx-stamp: forged\r\n\r\n"
	if got := harness.RequestRaw(t, node.Addr, request).Body; got != "mine" {
		t.Errorf("the upstream got X-Stamp: %s, want only mine", got)
	}
}

// Fiber can wrap a chunked body in a reader of its own. That would look as if a middleware had replaced the body with a
// stream, which fails the request.
func TestUploadOfUnknownLengthPassesMiddleware(t *testing.T) {
	t.Parallel()

	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"next": passOn})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	})

	body := strings.Repeat("x", 100_000)
	request := "POST /next/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" +
		fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(body), body)

	if got := harness.RequestRaw(t, node.Addr, request); got.Status != 200 || got.Body != body {
		t.Errorf("got %d and %.100s, want 200 and the upload", got.Status, got.Body)
	}
}

// Fiber would consume its cookie fiber_flash and delete it. But the cookie belongs to an upstream that uses Fiber.
func TestMiddlewareLeavesFlashCookieAlone(t *testing.T) {
	t.Parallel()

	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"next": passOn})
	// 90 is an empty list in Fiber's encoding, which is MessagePack in hex.
	if got := node.Get("/next/a", "Cookie", "fiber_flash=90").Header.Get("Set-Cookie"); got != "" {
		t.Errorf("got Set-Cookie: %s, want none", got)
	}
}
