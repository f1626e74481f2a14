package gateway_test

import (
	"bufio"
	"fmt"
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
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func passOn(c fiber.Ctx) error { return c.Next() }

func TestRepeatedHeadersKeepTheirOrder(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn}, `[{path: /plain, upstream: "${UPSTREAM}"},
  {path: /middleware, upstream: "${UPSTREAM}", middleware: [next]}, {path: /cache, upstream: "${UPSTREAM}", cache: {}},
  {path: /rules, upstream: "${UPSTREAM}", request_headers: {remove: [X-B], set: {X-Forwarded-Proto: https}}}]`)
	for _, path := range []string{"/plain", "/middleware", "/cache", "/rules"} {
		for _, before := range []string{"X-B: 1", "Cookie: a=b", "X-Real-IP: 192.0.2.1", "Cookie: a=b\r\nX-Real-IP: 192.0.2.1"} {
			request := "GET " + path + " HTTP/1.1\r\nHost: a\r\n" + before + "\r\nX-A: 1\r\nX-A: 2\r\nX-A: 3\r\n\r\n"
			got := strings.Join(received(t, harness.RequestRaw(t, n.Addr, request)).Headers["X-A"], ",")
			if strings.ReplaceAll(got, " ", "") != "1,2,3" {
				t.Errorf("%s after %q: the upstream got %s", path, before, got)
			}
		}
	}
}

func TestUpstreamGetsTheHeaderThatALimitHasCounted(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), nil, `[{path: /a, upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Tenant", rps: 100}}]`)
	r := received(t, harness.RequestRaw(t, n.Addr, "GET /a HTTP/1.1\r\nHost: a\r\nX-Tenant: counted\r\nX-Tenant: other\r\n\r\n"))
	if got := r.Headers["X-Tenant"]; !slices.Equal(got, []string{"counted"}) {
		t.Errorf("the upstream got %q", got)
	}
}

func TestLimitByHostBehindMiddleware(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn},
		`[{path: /a, upstream: "${UPSTREAM}", middleware: [next], rate_limit: {key_by: "header:Host", rate: 1, per: day}}]`)
	expect := func(host string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, n.Addr, "GET /a HTTP/1.1\r\nHost: "+host+"\r\n\r\n").Status; got != want {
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
	n := startRoutes(t, harness.StartUpstream(t), nil, `[{path: /a, upstream: "${UPSTREAM}"}]`, "read_timeout_ms: 600000")
	f := func(path, end string, status int, closes bool) {
		t.Helper()
		t.Run(testutil.CaseName(path, end, closes), func(t *testing.T) {
			t.Helper()
			conn, err := net.Dial("tcp", n.Addr)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
			_, _ = io.WriteString(conn, "POST "+path+" HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n"+end)
			if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || resp.StatusCode != status || resp.Close != closes {
				t.Errorf("%s: got %v and %v, want status %d", path, resp, err, status)
			}
		})
	}
	lines := strings.Repeat("a:\r\n", 3000)
	for range 5 { // later requests get the memory of earlier ones
		f("/a", lines, 400, true)
		f("/a", lines+"\r\n", 400, true)
		f("/none", lines, 404, true)
		f("/a", "\r\n", 200, false)
	}
}

func TestGlobalLimitCountsWhatMiddlewareServes(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"serve": func(c fiber.Ctx) error { return c.SendStatus(fiber.Query[int](c, "status")) }},
		`[{path: /a, upstream: "${UPSTREAM}", middleware: [serve], rate_limit: {key_by: global, rate: 1, per: day}}]`)
	for _, want := range []int{403, 403, 200, 429} {
		if got := n.Get(fmt.Sprint("/a?status=", min(want, 403))).Status; got != want {
			t.Errorf("status %d, want %d", got, want)
		}
	}
}

// Many servers read Content_Encoding as Content-Encoding, and would decompress a body that no middleware has seen.
func TestAliasOfContentEncodingIsRemoved(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), nil, `[{path: /a, upstream: "${UPSTREAM}"}]`)
	r := received(t, harness.RequestRaw(t, n.Addr, "POST /a HTTP/1.1\r\nHost: a\r\nContent_Encoding: gzip\r\nContent-Length: 1\r\n\r\nx"))
	if got := r.Headers["Content_encoding"]; got != nil {
		t.Errorf("the upstream got %q", got)
	}
}

// Any client can make a WebDAV server respond with 502, by naming another port.
func TestRefusedDestinationDoesNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	n := startRoutes(t, upstream, nil, `[{path: "/*", upstream: "${UPSTREAM}", translate_destination: false}]`)
	for i := range 20 {
		if got := harness.RequestRaw(t, n.Addr, "MOVE /a HTTP/1.1\r\nHost: a\r\nDestination: http://a:9/b\r\n\r\n").Status; got != 502 {
			t.Fatalf("request %d: status %d, want the 502 of the upstream", i+1, got)
		}
	}
}

func TestMiddlewareDeletesCookiesThatFasthttpCannotParse(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{
		"all":  func(c fiber.Ctx) error { c.Request().Header.Del("Cookie"); return c.Next() },
		"one":  func(c fiber.Ctx) error { c.Request().Header.DelCookie("role"); return c.Next() },
		"read": func(c fiber.Ctx) error { c.Cookies("role"); return c.Next() },
	}, `[{path: /all, upstream: "${UPSTREAM}", middleware: [all]}, {path: /one, upstream: "${UPSTREAM}", middleware: [one]},
  {path: /read, upstream: "${UPSTREAM}", middleware: [read]}]`)
	for _, cookie := range []string{`role=admin`, `role={"a":"admin"}`, `role="\141dmin"`, `role="admin`, `role="admin"`, `role =admin`} {
		t.Run(testutil.CaseName(cookie), func(t *testing.T) {
			for path, want := range map[string]string{"/all": "", "/one": "", "/read": cookie} {
				if got := strings.Join(received(t, n.For(t).Get(path, "Cookie", cookie)).Headers["Cookie"], ""); got != want {
					t.Errorf("%s with %s: the upstream got %q", path, cookie, got)
				}
			}
		})
	}
}

func TestMiddlewareSeesThePortOfAProxy(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"url": func(c fiber.Ctx) error { return c.SendString(c.BaseURL()) }},
		`[{path: /a, upstream: "${UPSTREAM}", middleware: [url]}]`, "trusted_proxies: [127.0.0.1]")
	for port, want := range map[string]string{"8443": "https://example.com:8443", "443": "https://example.com"} {
		t.Run(port, func(t *testing.T) {
			if got := n.For(t).Get("/a", "X-Forwarded-Proto", "https", "X-Forwarded-Host", "example.com", "X-Forwarded-Port", port).Body; got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}

// fasthttp reuses headers. What is left of a request that declared trailers must not look like trailers of the next
// one.
func TestTrailersOfOneRequestDoNotRejectAnother(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), nil, `[{path: /a, upstream: "${UPSTREAM}"}]`)
	for _, rest := range []string{"", "Content-Length: 10\r\n\r\n", "Content-Length: 100000\r\n\r\n", "Content-Length: x\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n"} {
		for range 10 {
			conn, err := net.Dial("tcp", n.Addr)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.WriteString(conn, "POST /a HTTP/1.1\r\nHost: a\r\nTrailer: X-Sum\r\n"+rest)
			_ = conn.(*net.TCPConn).CloseWrite()
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
			const chunked = "POST /a HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
			if got := harness.RequestRaw(t, n.Addr, chunked).Status; got != 200 {
				t.Fatalf("after %q: status %d", rest, got)
			}
		}
	}
}
