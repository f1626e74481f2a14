package protocols

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// rejectedRequests returns a function that checks that the gateway rejects a request and sends nothing to the upstream.
func rejectedRequests(t *testing.T) func(what string, status int, code, request string) {
	t.Helper()
	n, upstream := nodetest.Start(t, nodetest.BodyLimit(1000)+nodetest.StreamRoutes)
	return func(what string, status int, code, request string) {
		t.Helper()
		t.Run(testutil.CaseName(what), func(t *testing.T) {
			t.Helper()
			harness.RequestRaw(t, n.Addr, request).CheckProblem(t, status, code)
			if upstream.Count() != 0 {
				t.Fatalf("%s or an earlier request reached the upstream", what)
			}
		})
	}
}

const postStart, getStart = "POST /open/x HTTP/1.1\r\nHost: a\r\n", "GET /open/x HTTP/1.1\r\nHost: a\r\n"

// Two servers may read these requests in two ways (request smuggling), or they are malformed.
func TestAmbiguousRequestsAreRejected(t *testing.T) {
	t.Parallel()
	f := rejectedRequests(t)
	f("length and encoding", 400, "bad-request", postStart+"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	f("encoding and length", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n")
	f("identity", 400, "bad-request", postStart+"Transfer-Encoding: identity\r\n\r\n")
	f("length and identity", 400, "bad-request", postStart+"Content-Length: 5\r\nTransfer-Encoding: identity\r\n\r\nhello")
	f("two lengths", 400, "bad-request", postStart+"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello")
	f("two equal lengths", 400, "bad-request", postStart+"Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello")
	f("a list of lengths", 400, "bad-request", postStart+"Content-Length: 5, 5\r\n\r\nhello")
	f("a signed length", 400, "bad-request", postStart+"Content-Length: +5\r\n\r\nhello")
	f("a negative length", 400, "bad-request", postStart+"Content-Length: -5\r\n\r\nhello")
	f("a length out of range", 400, "bad-request", postStart+"Content-Length: 99999999999999999999\r\n\r\nhello")
	f("an unknown encoding", 400, "bad-request", postStart+"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n")
	f("two encodings", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	f("a stacked encoding", 400, "bad-request", postStart+"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n")
	f("space before the colon", 400, "bad-request", postStart+"Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n")
	f("encoding in HTTP/1.0", 400, "bad-request", "POST /open/x HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	f("a broken chunk", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\n\r\nzz\r\nhello\r\n0\r\n\r\n")
	f("a bare LF in a chunk extension", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\n\r\n5;a\nb\r\nhello\r\n0\r\n\r\n")
	f("a chunk longer than it says", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\n\r\n3\r\nhello\r\n0\r\n\r\n")
	f("a forbidden trailer", 400, "bad-request", postStart+"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nContent-Length: 5\r\n\r\n")
	f("a declared trailer", 400, "trailers", postStart+"Transfer-Encoding: chunked\r\nTrailer: X-A\r\n\r\n0\r\n\r\n")
	for what, trailer := range map[string]string{
		"a trailer":                             "X-A: b\r\n",
		"a trailer that ends in LF":             "X-A: b\nX-B: c\r\n",
		"a trailer with space before the colon": "X-A : b\r\n",
		"a folded trailer":                      "X-A: b\r\n c\r\n",
	} {
		f(what, 400, "trailers", postStart+"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n"+trailer+"\r\n")
	}
	f("two hosts", 400, "bad-request", getStart+"Host: b\r\n\r\n")
	f("no host", 400, "bad-request", "GET /open/x HTTP/1.1\r\n\r\n")
	f("a user in Host", 400, "bad-request", "GET /open/x HTTP/1.1\r\nHost: u:p@a\r\n\r\n")
	f("a path in Host", 400, "bad-request", "GET /open/x HTTP/1.1\r\nHost: a/b\r\n\r\n")
	f("a URL for another host", 400, "bad-request", "GET http://evil.example/open/x HTTP/1.1\r\nHost: a\r\n\r\n")
	f("a URL without Host", 400, "bad-request", "GET http://evil.example/open/x HTTP/1.0\r\n\r\n")
	f("two content types", 400, "bad-request", getStart+"Content-Type: text/plain\r\nContent-Type: text/xml\r\n\r\n")
	f("a host in the path", 400, "bad-request", "GET //evil.example/open/x HTTP/1.0\r\n\r\n")
	f("an asterisk", 400, "bad-request", "GET * HTTP/1.1\r\nHost: a\r\n\r\n")
	f("a bracket in Host", 400, "bad-request", "GET /open/x HTTP/1.1\r\nHost: a<b\r\n\r\n")
	f("a quote in Host", 400, "bad-request", "GET /open/x HTTP/1.1\r\nHost: \"a\"\r\n\r\n")
	f("an authority", 400, "bad-request", "CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n")
	f("a user in the URL", 400, "bad-request", "GET http://u:p@a/open/x HTTP/1.1\r\nHost: a\r\n\r\n")
	f("a folded line", 400, "bad-request", getStart+"X-Long: one\r\n two\r\n\r\n")
	f("a folded first line", 400, "bad-request", "GET /open/x HTTP/1.1\r\n Host: a\r\n\r\n")
	f("a line that ends in LF", 400, "bad-request", getStart+"X-Bare: 1\nX-Next: 2\r\n\r\n")
	f("all lines end in LF", 400, "bad-request", "GET /open/x HTTP/1.1\nHost: a\n\n")
	f("a CR in a value", 400, "bad-request", getStart+"X-Bad: a\rb\r\n\r\n")
	f("a NUL in a value", 400, "bad-request", getStart+"X-Bad: a\x00b\r\n\r\n")
	f("a space in a name", 400, "bad-request", getStart+"X Bad: 1\r\n\r\n")
	f("no name", 400, "bad-request", getStart+": 1\r\n\r\n")
	f("no colon", 400, "bad-request", getStart+"X-Bad\r\n\r\n")
	f("a space in the target", 400, "bad-request", "GET /open/x y HTTP/1.1\r\nHost: a\r\n\r\n")
	f("the word timeout", 400, "bad-request", "GET /open/x?timeout=5 HTTP/1.1\r\nHost: a\r\nX-Bad\r\n\r\n")
	f("no version", 400, "bad-request", "GET /open/x\r\nHost: a\r\n\r\n")
	f("an invalid version", 400, "bad-request", "GET /open/x HTTP/9\r\nHost: a\r\n\r\n")
	f("HTTP/2.0 in text", 505, "http-version", "GET /open/x HTTP/2.0\r\nHost: a\r\n\r\n")
	f("HTTP/1.2", 505, "http-version", "GET /open/x HTTP/1.2\r\nHost: a\r\n\r\n")
}

// Chunk extensions are not part of the body, so max_body_bytes does not count them.
func TestChunkExtensionsAreLimited(t *testing.T) {
	t.Parallel()

	upload := func(chunks, extensionBytes int) string {
		chunk := "1;" + strings.Repeat("e", extensionBytes) + "\r\nx\r\n"
		return postStart + "Transfer-Encoding: chunked\r\n\r\n" + strings.Repeat(chunk, chunks) + "0\r\n\r\n"
	}

	f := rejectedRequests(t)
	f("one long extension", 400, "bad-request", upload(1, 20_000))
	f("many short extensions", 400, "bad-request", upload(100, 200))
}

// Some servers read these paths as /admin/x. They must not reach the upstream through the open route.
func TestAmbiguousPathsDoNotBypassAuthentication(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/admin/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/matrix/*", upstream: "${UPSTREAM}", allow_ambiguous_path: true}
`)
	for _, path := range []string{"//admin/x", "/admin%2Fx", "/admin%5cx", "/.//admin/x", "/admin;/x", "/admin;a=b/x", "/ADMIN/x", "/%252e%252e/admin/x", "/matrix/%252e%252e/admin/x"} {
		resp := harness.RequestRaw(t, n.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")
		if path == "/matrix/%252e%252e/admin/x" {
			if resp.Status != 200 {
				t.Errorf("%s: got status %d, want 200 because the route allows it", path, resp.Status)
			}
			continue
		}
		resp.CheckProblem(t, 400, "ambiguous-path")
	}
	n.Get("/admin/x").CheckProblem(t, 401, "token-missing")
	if resp := n.Get("/Users/A;v=1"); resp.Status != 200 {
		t.Errorf("an ordinary path: got status %d, want 200", resp.Status)
	}
	if got := upstream.Count(); got != 2 {
		t.Errorf("the upstream received %d requests, want 2", got)
	}
}

func TestServerOptions(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	resp := harness.RequestRaw(t, n.Addr, "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n")
	if allow := resp.Header.Get("Allow"); resp.Status != 204 || !strings.Contains(allow, "DELETE") || upstream.Count() != 0 {
		t.Errorf("got status %d, Allow %q and %d requests to the upstream, want 204 and all methods", resp.Status, allow, upstream.Count())
	}
}

// These requests are unsupported or too large.
func TestHostileRequestsAreRejected(t *testing.T) {
	t.Parallel()
	f := rejectedRequests(t)
	f("an invalid method", 400, "bad-request", "GE(T /open/x HTTP/1.1\r\nHost: a\r\n\r\n")
	f("large headers", 431, "headers-too-large", getStart+"X-Big: "+strings.Repeat("x", 4096)+"\r\n\r\n")
	f("many headers", 431, "headers-too-large", getStart+strings.Repeat("X-A: 1\r\n", 1000)+"\r\n")
	f("a long target", 431, "headers-too-large", "GET /open/"+strings.Repeat("x", 4096)+" HTTP/1.1\r\nHost: a\r\n\r\n")
	f("a large declared body", 413, "body-too-large", postStart+"Content-Length: 999999999999\r\n\r\n")
	f("a large chunked body", 413, "body-too-large", postStart+"Transfer-Encoding: chunked\r\n\r\nfffffff\r\n"+strings.Repeat("x", 1001))
	f("a large trailer", 431, "headers-too-large",
		postStart+"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nX-Big: "+strings.Repeat("x", 4096)+"\r\n\r\n")
}

// These requests are unusual, but have only one meaning. The upstream receives them in the usual form.
func TestUnusualRequestsAreNormalized(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.StreamRoutes)
	expect := func(t *testing.T, request, wantURI string) http.Header {
		t.Helper()
		got := nodetest.Received(t, harness.RequestRaw(t, n.Addr, request))
		if got.URI != wantURI {
			t.Errorf("%q: the upstream received %s, want %s", request, got.URI, wantURI)
		}
		return got.Headers
	}
	f := func(request, wantURI string) {
		t.Helper()
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			t.Helper()
			expect(t, request, wantURI)
		})
	}
	f("GET http://a/open/x?y=1 HTTP/1.1\r\nHost: A\r\n\r\n", "/x?y=1")
	f("GET /open/x HTTP/1.1\r\nhost: a\r\n\r\n", "/x")
	f("\r\nGET /open/x HTTP/1.1\r\nHost: a\r\n\r\n", "/x")
	f("GET /open/x HTTP/1.0\r\n\r\n", "/x")
	t.Run("upgrade to h2c", func(t *testing.T) {
		h := expect(t, "GET /open/x HTTP/1.1\r\nHost: a\r\nUpgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: x\r\n\r\n", "/x")
		if h.Get("Upgrade") != "" || h.Get("Connection") != "" || h.Get("Http2-Settings") != "" {
			t.Errorf("the upstream received %v", h)
		}
	})
	t.Run("underscores", func(t *testing.T) {
		h := expect(t, "GET /open/x HTTP/1.1\r\nHost: a\r\nx_real_ip: 6.6.6.6\r\nX_Own: 1\r\n\r\n", "/x")
		if fmt.Sprint(h["X_real_ip"], h["X_own"]) != "[] [1]" {
			t.Errorf("the upstream received %v", h)
		}
	})
}

func TestMaxConnectionsPerClient(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.StreamRoutes, "max_connections_per_client: 3, builtin: {metrics: admin}")
	first, _ := nodetest.Dial(t, n, "")
	nodetest.Dial(t, n, "")
	nodetest.Dial(t, n, "")
	_, r := nodetest.Dial(t, n, "")
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != 429 || !resp.Close || !bytes.Contains(body, []byte("too-many-connections")) {
		t.Errorf("the fourth connection got status %d and %s", resp.StatusCode, body)
	}
	nodetest.WaitForLog(t, n, "connection rejected", `"client_ip":"127.0.0.1"`, "server.max_connections_per_client is 3", "server.trusted_proxies")
	if got := nodetest.OpenConns(t, n); got != 3 {
		t.Errorf("%g connections are open, want 3", got)
	}
	_ = first.Close()
	testutil.Eventually(t, "the closed connection is not counted any more", func() bool { return nodetest.OpenConns(t, n) == 2 })
	if got := n.Get("/open/x").Status; got != 200 {
		t.Errorf("status %d on a new connection", got)
	}
	metrics := harness.ParseMetrics(n.AdminRequest("GET", "/metrics", "").Body)
	if got := metrics.Sum("gateway_client_limit_rejected_total"); got != 1 {
		t.Errorf("%g rejected connections are counted, want 1", got)
	}
}

// All clients share the address of a proxy.
func TestTrustedProxiesHaveNoConnectionLimit(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.StreamRoutes, "max_connections_per_client: 1, trusted_proxies: [127.0.0.1]")
	for range 3 {
		_, r := nodetest.Dial(t, n, "GET /open/x HTTP/1.1\r\nHost: a\r\n\r\n")
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 200 {
			t.Fatalf("got %v, %v", resp, err)
		}
	}
}

// The body of a rejected request contains another request, which must not be served.
func TestBodyOfRejectedRequestIsNotParsed(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	smuggled := "GET /open/smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
	_, r := nodetest.Dial(t, n, fmt.Sprintf("POST /nowhere HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%sGET /open/second HTTP/1.1\r\nHost: a\r\n\r\n", len(smuggled), smuggled))
	for _, want := range []int{404, 200} {
		resp, err := http.ReadResponse(r, nil)
		if err != nil || resp.StatusCode != want {
			t.Fatalf("got %v, %v, want %d", resp, err, want)
		}
		_, _ = io.Copy(io.Discard, resp.Body)
	}
	if upstream.Count() != 1 || upstream.CountPath("/second") != 1 {
		t.Errorf("the upstream received %d requests", upstream.Count())
	}
}

// /a often redirects to /a/, so both routes can get requests. But a slash must not bypass the authentication of /a.
func TestSlashDoesNotAvoidAuthentication(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/exact", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/closed", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/closed/*", upstream: "${UPSTREAM}"}
  - {path: "/open", respond: {status: 301, headers: {Location: /open/}}}
  - {path: "/open/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/denied", upstream: "${UPSTREAM}", deny: ["127.0.0.1"]}
  - {path: "/denied/*", upstream: "${UPSTREAM}", deny: ["127.0.0.1"]}
  - {path: "/beta", upstream: "${UPSTREAM}"}
  - {path: "/beta", headers: {X-Beta: "*"}, respond: {}, auth_required: true}
  - {path: "/beta/*", upstream: "${UPSTREAM}"}
`)
	f := func(path string, want int) {
		t.Helper()
		t.Run(testutil.CaseName(path, want), func(t *testing.T) {
			t.Helper()
			if got := harness.RequestRaw(t, n.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n").Status; got != want {
				t.Errorf("%s: got status %d, want %d", path, got, want)
			}
		})
	}
	f("/exact", 401)
	f("/exact/", 400)
	f("/closed/", 400)
	f("/closed/;x", 400)
	f("/closed/x", 200)
	f("/open", 301)
	f("/open/", 401)
	f("/denied/", 403)
	f("/beta/", 200)
	n.Get("/beta/", "X-Beta", "1").CheckProblem(t, 400, "ambiguous-path")
}

// Flask and Django convert the method to upper case, so they would run the handler for DELETE.
func TestMethodInLowerCaseDoesNotAvoidAuthentication(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/items/*", methods: [DELETE], upstream: "${UPSTREAM}", auth_required: true}
`)
	for _, method := range []string{"delete", "Delete", "DELETe", "trace"} {
		harness.Request(t, method, n.URL("/items/7"), "").CheckProblem(t, 400, "bad-request")
		nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, nil), method, n.URL("/items/7"), nil).CheckProblem(t, 400, "bad-request")
	}
	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d requests", got)
	}
	nodetest.Received(t, harness.Request(t, "VERSION-CONTROL", n.URL("/items/7"), ""))
}

// The memory and CPU time for a header grow with the number of its parts, not with its size.
func TestHeaderWithTooManyPartsIsRejected(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`, "max_header_bytes: 32768")
	lines := func(count int) (headers []string) {
		for i := range count {
			headers = append(headers, fmt.Sprint("A", i), "b")
		}
		return headers
	}
	both := func(headers ...string) []harness.Response {
		return []harness.Response{n.Get("/", headers...), nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, nil), "GET", n.URL("/"), nil, headers...)}
	}
	tooMany := append(both("Cookie", strings.Repeat("a;", 600)), both(lines(500)...)...)
	tooMany = append(tooMany, n.Get("/", "Connection", strings.Repeat("b,", 100)))
	for _, resp := range tooMany {
		resp.CheckProblem(t, 431, "headers-too-large")
	}
	nodetest.WaitForLog(t, n, "more than 400 cookies")
	usual := append(both(lines(100)...), both("Cookie", strings.Repeat("a=b; ", 180))...) // Chrome keeps 180 for a domain
	for _, resp := range append(usual, n.Get("/", "Connection", "keep-alive, Upgrade, HTTP2-Settings, TE")) {
		nodetest.Received(t, resp)
	}
}
