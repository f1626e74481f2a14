package gateway_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// oneRoute has no middleware.
const oneRoute = `routes: [{path: /a, upstream: "${UPSTREAM}"}]`

// fasthttp deletes a header by moving the last one into its place, which would reorder X-A.
func TestRepeatedHeadersKeepTheirOrder(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn}, `
routes:
  - {path: /plain, upstream: "${UPSTREAM}"}
  - {path: /middleware, upstream: "${UPSTREAM}", middleware: [next]}
  - {path: /cache, upstream: "${UPSTREAM}", cache: {}}
  - {path: /rules, upstream: "${UPSTREAM}", request_headers: {remove: [X-B], set: {X-Forwarded-Proto: https}}}
`)
	// One of these comes before X-A, so that the gateway has a header to delete or to set anew.
	removedOrReplaced := []string{
		"X-B: 1", "Cookie: a=b", "X-Real-IP: 192.0.2.1", "Cookie: a=b\r\nX-Real-IP: 192.0.2.1",
	}

	for _, path := range []string{"/plain", "/middleware", "/cache", "/rules"} {
		for _, before := range removedOrReplaced {
			request := "GET " + path + " HTTP/1.1\r\nHost: a\r\n" + before + "\r\nX-A: 1\r\nX-A: 2\r\nX-A: 3\r\n\r\n"
			got := strings.Join(nodetest.Received(t, harness.RequestRaw(t, node.Addr, request)).Headers["X-A"], ",")
			if strings.ReplaceAll(got, " ", "") != "1,2,3" {
				t.Errorf("%s after %q: the upstream got %s, want 1,2,3", path, before, got)
			}
		}
	}
}

// Otherwise, a client could charge one tenant and be served as another.
func TestUpstreamGetsTheHeaderThatALimitHasCounted(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{}, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Tenant", rps: 100}}
`)

	resp := harness.RequestRaw(t, node.Addr,
		"GET /a HTTP/1.1\r\nHost: a\r\nX-Tenant: counted\r\nX-Tenant: other\r\n\r\n")

	if got := nodetest.Received(t, resp).Headers["X-Tenant"]; !slices.Equal(got, []string{"counted"}) {
		t.Errorf("the upstream got X-Tenant: %q, want only the first", got)
	}
}

// Each host has a bucket of its own, with one request a day. The header Host must survive the copy of the request that
// the middleware gets.
func TestLimitByHostBehindMiddleware(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn}, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    middleware: [next]
    rate_limit: {key_by: "header:Host", rate: 1, per: day}
`)
	expect := func(host string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, node.Addr, "GET /a HTTP/1.1\r\nHost: "+host+"\r\n\r\n").Status; got != want {
			t.Errorf("%s: status %d, want %d", host, got, want)
		}
	}

	expect("a", 200)
	expect("b", 200)
	expect("a", 429)
}

// The gateway does not wait for the end of a trailer section, because it would have to buffer thousands of lines.
func TestTrailersAreRejectedAtTheFirstLine(t *testing.T) {
	t.Parallel()
	// With this read timeout, a gateway that waited would respond only long after the client's deadline.
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{}, oneRoute, "read_timeout_ms: 600000")
	trailers := strings.Repeat("a:\r\n", 3000)

	tests := []struct {
		name, path     string
		afterLastChunk string

		wantStatus int
		wantClose  bool
	}{
		{name: "trailers without an end", path: "/a", afterLastChunk: trailers, wantStatus: 400, wantClose: true},
		{name: "complete trailers", path: "/a", afterLastChunk: trailers + "\r\n", wantStatus: 400, wantClose: true},
		{name: "trailers without a route", path: "/none", afterLastChunk: trailers, wantStatus: 404, wantClose: true},
		{name: "no trailers", path: "/a", afterLastChunk: "\r\n", wantStatus: 200},
	}
	for range 5 { // later requests get the memory of earlier ones
		for _, test := range tests {
			t.Run(test.name, func(t *testing.T) {
				conn, err := net.Dial("tcp", node.Addr)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

				_, _ = io.WriteString(conn, "POST "+test.path+" HTTP/1.1\r\nHost: a\r\n"+
					"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n"+test.afterLastChunk)

				resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
				if err != nil {
					t.Fatal(err)
				}
				if resp.StatusCode != test.wantStatus || resp.Close != test.wantClose {
					t.Errorf("got status %d and close %t, want %d and %t",
						resp.StatusCode, resp.Close, test.wantStatus, test.wantClose)
				}
			})
		}
	}
}

// The middleware responds itself, with the status in the query. The limit has one token for all clients.
func TestGlobalLimitCountsWhatMiddlewareServes(t *testing.T) {
	t.Parallel()
	serve := func(c fiber.Ctx) error { return c.SendStatus(fiber.Query[int](c, "status")) }
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"serve": serve}, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    middleware: [serve]
    rate_limit: {key_by: global, rate: 1, per: day}
`)
	expect := func(target string, want int) {
		t.Helper()
		if got := node.Get(target).Status; got != want {
			t.Errorf("%s: got status %d, want %d", target, got, want)
		}
	}

	// What the middleware rejects is free.
	expect("/a?status=403", 403)
	expect("/a?status=403", 403)

	// What it serves takes the only token.
	expect("/a?status=200", 200)
	expect("/a?status=403", 429) // the empty limit now rejects before the middleware can
}

// Many servers read Content_Encoding as Content-Encoding, and would decompress a body that no middleware has seen.
func TestAliasOfContentEncodingIsRemoved(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{}, oneRoute)

	resp := harness.RequestRaw(t, node.Addr,
		"POST /a HTTP/1.1\r\nHost: a\r\nContent_Encoding: gzip\r\nContent-Length: 1\r\n\r\nx")

	if got := nodetest.Received(t, resp).Headers["Content_encoding"]; got != nil {
		t.Errorf("the upstream got Content_Encoding: %q, want none", got)
	}
}

// Any client can make a WebDAV server respond with 502, by naming another port.
func TestRefusedDestinationDoesNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	node := startRoutes(t, upstream, gateway.Middleware{}, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", translate_destination: false}
`)

	// By default, 5 failures open the breaker, which would then respond with 503. The upstream stands for a server that
	// refuses port 9, and translate_destination is off so that it sees this port.
	const request = "MOVE /a HTTP/1.1\r\nHost: a\r\nDestination: http://a:9/b\r\n\r\n"
	for i := range 20 {
		if got := harness.RequestRaw(t, node.Addr, request).Status; got != 502 {
			t.Fatalf("request %d: status %d, want the 502 of the upstream", i+1, got)
		}
	}
}

// fasthttp drops or rewrites some cookies when it parses them. If a middleware could not see and delete such a cookie,
// a client could smuggle it to the upstream. A middleware that only reads must leave it as it was sent.
func TestMiddlewareDeletesCookiesThatFasthttpCannotParse(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"delete-all": func(c fiber.Ctx) error {
			c.Request().Header.Del("Cookie")
			return c.Next()
		},
		"delete-one": func(c fiber.Ctx) error {
			c.Request().Header.DelCookie("role")
			return c.Next()
		},
		"read": func(c fiber.Ctx) error {
			c.Cookies("role")
			return c.Next()
		},
	})

	for _, cookie := range []string{
		`role=admin`, `role={"a":"admin"}`, `role="\141dmin"`, `role="admin`, `role="admin"`, `role =admin`,
	} {
		t.Run(testutil.CaseName(cookie), func(t *testing.T) {
			for path, want := range map[string]string{"/delete-all": "", "/delete-one": "", "/read": cookie} {
				resp := node.For(t).Get(path, "Cookie", cookie)
				if got := strings.Join(nodetest.Received(t, resp).Headers["Cookie"], ""); got != want {
					t.Errorf("%s with %s: the upstream got %q, want %q", path, cookie, got, want)
				}
			}
		})
	}
}

// The test's client is a trusted proxy, so its forwarding headers make up the URL. That omits 443, the default of
// https.
func TestMiddlewareSeesThePortOfAProxy(t *testing.T) {
	t.Parallel()
	showURL := func(c fiber.Ctx) error { return c.SendString(c.BaseURL()) }
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"url": showURL}, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", middleware: [url]}
`, "trusted_proxies: [127.0.0.1]")

	for port, want := range map[string]string{"8443": "https://example.com:8443", "443": "https://example.com"} {
		t.Run(port, func(t *testing.T) {
			resp := node.For(t).Get("/a",
				"X-Forwarded-Proto", "https", "X-Forwarded-Host", "example.com", "X-Forwarded-Port", port)
			if resp.Body != want {
				t.Errorf("got %s, want %s", resp.Body, want)
			}
		})
	}
}

// fasthttp reuses headers. What is left of a request that declared trailers must not look like trailers of the next
// one.
func TestTrailersOfOneRequestDoNotRejectAnother(t *testing.T) {
	t.Parallel()
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{}, oneRoute)
	const valid = "POST /a HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n" +
		"1\r\na\r\n0\r\n\r\n"

	// The first client stops within its header, or before its body: small, streamed, of an invalid length, chunked.
	for _, rest := range []string{
		"",
		"Content-Length: 10\r\n\r\n",
		"Content-Length: 100000\r\n\r\n",
		"Content-Length: x\r\n\r\n",
		"Transfer-Encoding: chunked\r\n\r\n",
	} {
		for range 10 { // it is a matter of chance whether the next client gets the same header object
			// One client declares a trailer, and leaves in the middle of its request.
			conn, err := net.Dial("tcp", node.Addr)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.WriteString(conn, "POST /a HTTP/1.1\r\nHost: a\r\nTrailer: X-Sum\r\n"+rest)
			_ = conn.(*net.TCPConn).CloseWrite()
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()

			if got := harness.RequestRaw(t, node.Addr, valid).Status; got != 200 {
				t.Fatalf("after %q, the next client got status %d, want 200", rest, got)
			}
		}
	}
}
