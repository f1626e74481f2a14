package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/csrf"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMiddlewareSeesThePublicURL(t *testing.T) {
	t.Parallel()
	middleware := gateway.Middleware{
		"csrf": csrf.New(),
		"show": func(c fiber.Ctx) error {
			say(c, c.BaseURL()+c.OriginalURL(), c.Secure(), c.IP(), c.Get("X-Real-Ip"), c.Get("Authorization"), "user:"+c.Get("X-Forwarded-User"))
			return c.Next()
		},
	}
	const routes = `[{path: "/shop/*", upstream: "${UPSTREAM}", strip_prefix: /shop, middleware: [show, csrf], request_headers: {remove: [Authorization]}}]`
	balancer := []string{
		"X-Forwarded-Proto", "https", "X-Forwarded-Host", "shop.example", "X-Forwarded-For", "192.0.2.1", "X-Real-IP", "6.6.6.6",
		"X-Forwarded-User", "ann", "Authorization", "secret",
	}
	direct := startRoutes(t, harness.StartUpstream(t), middleware, routes)
	want := "http://" + direct.Addr + "/shop/form?a false 127.0.0.1 127.0.0.1 secret user:"
	if got := direct.Get("/shop/form?a", balancer...).Header.Get("X-Seen"); got != want {
		t.Errorf("from a client, the middleware saw %q, want %q", got, want)
	}
	n := startRoutes(t, harness.StartUpstream(t), middleware, routes, "trusted_proxies: [127.0.0.1]")
	form := n.Get("/shop/form?a", balancer...)
	if got, want := form.Header.Get("X-Seen"), "https://shop.example/shop/form?a true 192.0.2.1 192.0.2.1 secret user:ann"; got != want {
		t.Errorf("behind a load balancer, the middleware saw %q, want %q", got, want)
	}
	cookie, err := http.ParseSetCookie(form.Header.Get("Set-Cookie"))
	if err != nil {
		t.Fatal(err)
	}
	for origin, want := range map[string]int{"https://shop.example": 200, "http://shop.example": 403} {
		headers := append([]string{"Origin", origin, "Cookie", cookie.Name + "=" + cookie.Value, "X-Csrf-Token", cookie.Value}, balancer...)
		if resp := harness.Request(t, "POST", n.URL("/shop/form"), "", headers...); resp.Status != want {
			t.Errorf("a form from %s got %d and %s, want %d", origin, resp.Status, resp.Body, want)
		}
	}
}

// A middleware or an authorization service may guard /admin. nginx reads all these paths as /admin/x, and Tomcat the
// one with ";".
func TestPathsWithASecondReadingDoNotPassGuards(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	for _, guard := range []string{"middleware: [next]", `forward_auth: {url: "` + harness.StartUpstream(t).URL + `", timeout_ms: 60000}`} {
		n := startRoutes(t, upstream, gateway.Middleware{"next": next}, `
  - {path: "/*", upstream: "${UPSTREAM}", `+guard+`}
  - {path: "/git/*", upstream: "${UPSTREAM}", `+guard+`, allow_ambiguous_path: true}`)
		for _, path := range []string{"//admin/x", "/%2Fadmin/x", "/./admin/x", "/;a/admin/x", "/%2561dmin/x"} {
			harness.RequestRaw(t, n.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n").CheckProblem(t, 400, "ambiguous-path")
		}
		for _, path := range []string{"/git/group%2Fproject", "/100%25/a%20b.txt", "/.well-known/x"} {
			received(t, n.Get(path))
		}
	}
}

func TestReplacedBodyIsForwardedOrFails(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{
		"replace": func(c fiber.Ctx) error {
			c.Body()
			c.Request().SetBodyString("checked")
			return c.Next()
		},
		"stream": func(c fiber.Ctx) error {
			c.Request().SetBodyStream(strings.NewReader("checked"), -1)
			return c.Next()
		},
	}, "")
	for _, body := range []string{`{"role":"admin"}`, strings.Repeat(" ", 50_000)} {
		for _, contentType := range []string{"application/json", "multipart/x", "multipart/form-data; boundary=b"} {
			if got := received(t, harness.Request(t, "POST", n.URL("/replace/a"), body, "Content-Type", contentType)); got.Body != "checked" {
				t.Errorf("%s: the upstream got %.20q", contentType, got.Body)
			}
		}
		harness.Request(t, "POST", n.URL("/stream/a"), body).CheckProblem(t, 500, "internal")
	}
}

// A filter must not approve a body that it could not read.
func TestMiddlewareAndEncodedBodies(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{
		"ignores": func(c fiber.Ctx) error {
			say(c, c.Get("Content-Encoding"))
			return c.Next()
		},
		"filter": func(c fiber.Ctx) error {
			c.Body()
			return c.Next()
		},
		"raw": func(c fiber.Ctx) error {
			encoding := strings.Clone(c.Get("Content-Encoding"))
			c.Request().Header.Del("Content-Encoding")
			say(c, len(c.Body()))
			c.Request().Header.Set("Content-Encoding", encoding)
			return c.Next()
		},
	}, "")
	for _, body := range []string{"small", strings.Repeat("x", 50_000)} {
		for _, encoding := range []string{"gzip", "unknown", "compress", "gzip, unknown"} {
			t.Run(testutil.CaseName(encoding, len(body)), func(t *testing.T) {
				harness.Request(t, "POST", n.URL("/filter/a"), body, "Content-Encoding", encoding).CheckProblem(t, 415, "encoded-body")
				for name, want := range map[string]string{"ignores": encoding, "raw": fmt.Sprint(len(body))} {
					resp := harness.Request(t, "POST", n.URL("/"+name+"/a"), body, "Content-Encoding", encoding)
					if got := received(t, resp); resp.Header.Get("X-Seen") != want || got.Body != body || got.Headers["Content-Encoding"][0] != encoding {
						t.Errorf("%s, %s: the middleware saw %q, and the upstream got %d bytes", name, encoding, resp.Header.Get("X-Seen"), got.BodyBytes)
					}
				}
			})
		}
		received(t, harness.Request(t, "POST", n.URL("/filter/a"), body, "Content-Encoding", "identity"))
	}
}

// An office shares one address.
func TestLockoutAppliesOnlyToItsRoute(t *testing.T) {
	t.Parallel()
	now := time.Now()
	n := harness.StartWithOptions(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
routes: [{path: /guarded, respond: {}, middleware: [guard]}, {path: /other, respond: {}, middleware: [next]}]
`, node.Options{Now: func() time.Time { return now }, Middleware: middleware.NewSet(gateway.Middleware{"guard": guard, "next": next})})
	for range 150 {
		n.Get("/guarded")
	}
	if guarded, other := n.Get("/guarded", "X-Signature", "right").Status, n.Get("/other").Status; guarded != 429 || other != 200 {
		t.Errorf("got %d on the route with the failures and %d on another one, want 429 and 200", guarded, other)
	}
}
