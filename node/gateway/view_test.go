package gateway_test

import (
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/csrf"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The forwarding headers count only if they come from a trusted proxy. strip_prefix and request_headers apply after the
// middleware.
func TestMiddlewareSeesThePublicURL(t *testing.T) {
	t.Parallel()
	middleware := gateway.Middleware{
		"csrf": csrf.New(),
		"show": func(c fiber.Ctx) error {
			// The URL, whether it is https, the client's address twice, the credentials, and the user that a proxy
			// names.
			reportSeen(c, c.BaseURL()+c.OriginalURL(), c.Secure(), c.IP(),
				c.Get("X-Real-Ip"), c.Get("Authorization"), "user:"+c.Get("X-Forwarded-User"))
			return c.Next()
		},
	}
	const routes = `
routes:
  - path: "/shop/*"
    upstream: "${UPSTREAM}"
    strip_prefix: /shop
    middleware: [show, csrf]
    request_headers: {remove: [Authorization]}
`
	balancer := []string{
		"X-Forwarded-Proto", "https",
		"X-Forwarded-Host", "shop.example",
		"X-Forwarded-For", "192.0.2.1",
		"X-Real-IP", "6.6.6.6",
		"X-Forwarded-User", "ann",
		"Authorization", "secret",
	}

	// Without trusted_proxies, the forwarding headers have no effect.
	direct := startRoutes(t, harness.StartUpstream(t), middleware, routes)
	want := "http://" + direct.Addr + "/shop/form?a false 127.0.0.1 127.0.0.1 secret user:"
	if got := direct.Get("/shop/form?a", balancer...).Header.Get("X-Seen"); got != want {
		t.Errorf("from a client, the middleware saw %q, want %q", got, want)
	}

	// With it they count, except X-Real-IP: the address comes from X-Forwarded-For.
	node := startRoutes(t, harness.StartUpstream(t), middleware, routes, "trusted_proxies: [127.0.0.1]")
	form := node.Get("/shop/form?a", balancer...)
	want = "https://shop.example/shop/form?a true 192.0.2.1 192.0.2.1 secret user:ann"
	if got := form.Header.Get("X-Seen"); got != want {
		t.Errorf("behind a load balancer, the middleware saw %q, want %q", got, want)
	}

	// Fiber's csrf compares the origin of a form with the public URL.
	cookie, err := http.ParseSetCookie(form.Header.Get("Set-Cookie"))
	if err != nil {
		t.Fatal(err)
	}
	for origin, want := range map[string]int{"https://shop.example": 200, "http://shop.example": 403} {
		headers := []string{"Origin", origin, "Cookie", cookie.Name + "=" + cookie.Value, "X-Csrf-Token", cookie.Value}
		headers = append(headers, balancer...)
		if resp := harness.Request(t, "POST", node.URL("/shop/form"), "", headers...); resp.Status != want {
			t.Errorf("a form from %s got %d and %s, want %d", origin, resp.Status, resp.Body, want)
		}
	}
}

// A middleware or an authorization service may guard /admin. nginx reads all these paths as /admin/x, and Tomcat the
// one with ";".
func TestPathsWithASecondReadingDoNotPassGuards(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	forwardAuth := `forward_auth: {url: "` + harness.StartUpstream(t).URL + `", timeout_ms: 60000}`

	for _, guard := range []string{"middleware: [next]", forwardAuth} {
		node := startRoutes(t, upstream, gateway.Middleware{"next": passOn}, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", `+guard+`}
  - {path: "/git/*", upstream: "${UPSTREAM}", `+guard+`, allow_ambiguous_path: true}`)

		for _, path := range []string{"//admin/x", "/%2Fadmin/x", "/./admin/x", "/;a/admin/x", "/%2561dmin/x"} {
			resp := harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")
			resp.CheckProblem(t, 400, "ambiguous-path")
		}

		// These reach the upstream: /git/* allows ambiguous paths, and the other two have only one reading.
		for _, path := range []string{"/git/group%2Fproject", "/100%25/a%20b.txt", "/.well-known/x"} {
			nodetest.Received(t, node.Get(path))
		}
	}
}

// The upstream must never get the client's body after a middleware has replaced it. A stream is not supported as a
// replacement, and fails the request.
func TestReplacedBodyIsForwardedOrFails(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"replace": func(c fiber.Ctx) error {
			c.Body()
			c.Request().SetBodyString("checked")
			return c.Next()
		},
		"stream": func(c fiber.Ctx) error {
			c.Request().SetBodyStream(strings.NewReader("checked"), -1)
			return c.Next()
		},
	})

	// One body arrives with the header, and the other exceeds 8 KiB, so it is streamed.
	for _, body := range []string{`{"role":"admin"}`, strings.Repeat(" ", 50_000)} {
		for _, contentType := range []string{"application/json", "multipart/x", "multipart/form-data; boundary=b"} {
			resp := harness.Request(t, "POST", node.URL("/replace/a"), body, "Content-Type", contentType)
			if got := nodetest.Received(t, resp).Body; got != "checked" {
				t.Errorf("%s: the upstream got %.20q, want the replacement", contentType, got)
			}
		}
		harness.Request(t, "POST", node.URL("/stream/a"), body).CheckProblem(t, 500, "internal")
	}
}

// A filter must not approve a body that it could not read. So reading an encoded body is a 415. A middleware may ignore
// the body, or hide Content-Encoding while it reads the raw bytes.
func TestMiddlewareCanReadAnEncodedBodyOnlyAsRawBytes(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"ignores": func(c fiber.Ctx) error {
			reportSeen(c, c.Get("Content-Encoding"))
			return c.Next()
		},
		"filter": func(c fiber.Ctx) error {
			c.Body()
			return c.Next()
		},
		"raw": func(c fiber.Ctx) error {
			encoding := strings.Clone(c.Get("Content-Encoding"))
			c.Request().Header.Del("Content-Encoding")
			reportSeen(c, len(c.Body()))
			c.Request().Header.Set("Content-Encoding", encoding)
			return c.Next()
		},
	})

	// One body arrives with the header, and the other exceeds 8 KiB, so it is streamed.
	for _, body := range []string{"small", strings.Repeat("x", 50_000)} {
		for _, encoding := range []string{"gzip", "unknown", "compress", "gzip, unknown"} {
			t.Run(testutil.CaseName(encoding, len(body)), func(t *testing.T) {
				resp := harness.Request(t, "POST", node.URL("/filter/a"), body, "Content-Encoding", encoding)
				resp.CheckProblem(t, 415, "encoded-body")

				for name, wantSeen := range map[string]string{"ignores": encoding, "raw": strconv.Itoa(len(body))} {
					resp := harness.Request(t, "POST", node.URL("/"+name+"/a"), body, "Content-Encoding", encoding)

					if seen := resp.Header.Get("X-Seen"); seen != wantSeen {
						t.Errorf("the middleware %s saw %q, want %q", name, seen, wantSeen)
					}
					got := nodetest.Received(t, resp)
					if got.Body != body || got.Headers["Content-Encoding"][0] != encoding {
						t.Errorf("behind %s, the upstream got %d bytes as %q, want the request unchanged",
							name, got.BodyBytes, got.Headers["Content-Encoding"])
					}
				}
			})
		}

		// identity is no encoding, so the filter can read the body.
		nodetest.Received(t, harness.Request(t, "POST", node.URL("/filter/a"), body, "Content-Encoding", "identity"))
	}
}

// An office shares one address. One person's failed attempts must not lock everybody out of all routes.
func TestLockoutAppliesOnlyToItsRoute(t *testing.T) {
	t.Parallel()
	node, _ := startWithClock(t, gateway.Middleware{"guard": guard, "next": passOn}, `
routes:
  - {path: /guarded, respond: {}, middleware: [guard]}
  - {path: /other, respond: {}, middleware: [next]}
`)

	for range 150 { // the lockout begins after 120 failures: failedAuthRPS (20) plus floodRPS (100)
		node.Get("/guarded")
	}

	if got := node.Get("/guarded", "X-Signature", "right").Status; got != 429 {
		t.Errorf("got %d on the route with the failures, want 429", got)
	}
	if got := node.Get("/other").Status; got != 200 {
		t.Errorf("got %d on another route, want 200", got)
	}
}
