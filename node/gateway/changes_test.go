package gateway_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// docs/middleware.md has a table of what functions can change.
func TestWhatMiddlewareCanChange(t *testing.T) {
	t.Parallel()
	change := func(c fiber.Ctx) error {
		seen := strings.Join([]string{c.Method(), c.Path(), c.Query("a"), c.IP(), string(c.Body())}, " ")
		c.Method("PUT")
		c.Path("/other")
		c.Request().SetRequestURI("/other?a=2")
		c.Request().Header.Set("X-Added", "1")
		c.Request().Header.Del("X-Removed")
		seen += " " + c.Hostname()
		c.Request().SetBodyString("changed")
		c.Set("X-Before", "1")
		if err := c.Next(); err != nil {
			return err
		}
		c.Set("X-Seen", seen)
		c.Status(fiber.StatusAccepted)
		return c.SendString("was: " + string(c.Response().Body()))
	}
	n, _ := start(t, gateway.Middleware{"change": change}, "")
	resp := harness.Request(t, "POST", n.URL("/change/x?a=1"), "original", "X-Removed", "1", "X-Forwarded-Host", "forged")
	if got, want := resp.Header.Get("X-Seen"), "POST /change/x 1 127.0.0.1 original 127.0.0.1"; got != want || resp.Header.Get("X-Before") != "1" {
		t.Errorf("the middleware has seen %q, want %q; the headers are %v", got, want, resp.Header)
	}
	body, isChanged := strings.CutPrefix(resp.Body, "was: ")
	if resp.Status != 202 || !isChanged {
		t.Errorf("got %d and %s, want the changed response", resp.Status, resp.Body)
	}
	resp.Status, resp.Body = 200, body
	got := received(t, resp)
	if got.Method != "POST" || got.URI != "/change/x?a=1" || got.Body != "changed" || got.Headers["X-Added"] == nil || got.Headers["X-Removed"] != nil {
		t.Errorf("the upstream got %+v, want only changed headers and another body", got)
	}
}

func TestMiddlewareReadsResponseThatBreaksOff(t *testing.T) {
	t.Parallel()
	n, upstream := start(t, gateway.Middleware{"reads": func(c fiber.Ctx) error {
		err := c.Next()
		c.Response().Body()
		return err
	}}, "")
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "200000")
		w.Write(make([]byte, 100_000))
	})
	n.Get("/reads/x").CheckProblem(t, 502, "upstream-failed")
}
