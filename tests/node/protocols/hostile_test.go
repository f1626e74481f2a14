package protocols

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// rejection is a response of the gateway itself.
type rejection struct {
	status int
	code   string
}

var (
	badRequest      = rejection{400, "bad-request"}
	hasTrailers     = rejection{400, "trailers"}
	bodyTooLarge    = rejection{413, "body-too-large"}
	headersTooLarge = rejection{431, "headers-too-large"}
	unknownVersion  = rejection{505, "http-version"}
)

// startRejectingNode starts a node that accepts 2 KiB of headers and 1,000 bytes of body. The returned function sends a
// raw request, and checks that the node rejects it and forwards nothing.
func startRejectingNode(t *testing.T) (expectRejected func(name, request string, want rejection)) {
	t.Helper()
	node, upstream := nodetest.Start(t, nodetest.BodyLimit(1000)+nodetest.StreamRoutes)
	return func(name, request string, want rejection) {
		t.Helper()
		t.Run(testutil.CaseName(name), func(t *testing.T) {
			t.Helper()
			harness.RequestRaw(t, node.Addr, request).CheckProblem(t, want.status, want.code)
			if upstream.Count() != 0 {
				t.Fatal("this request or an earlier one has reached the upstream")
			}
		})
	}
}

// Two servers may read these requests in two ways (request smuggling), or they are malformed.
func TestAmbiguousRequestsAreRejected(t *testing.T) {
	t.Parallel()
	f := startRejectingNode(t)

	// The length of the body
	f("length and encoding", postStart+"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", badRequest)
	f("encoding and length", postStart+"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", badRequest)
	f("identity", postStart+"Transfer-Encoding: identity\r\n\r\n", badRequest)
	f("length and identity", postStart+"Content-Length: 5\r\nTransfer-Encoding: identity\r\n\r\nhello", badRequest)
	f("two lengths", postStart+"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello", badRequest)
	f("two equal lengths", postStart+"Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello", badRequest)
	f("a list of lengths", postStart+"Content-Length: 5, 5\r\n\r\nhello", badRequest)
	f("a signed length", postStart+"Content-Length: +5\r\n\r\nhello", badRequest)
	f("a negative length", postStart+"Content-Length: -5\r\n\r\nhello", badRequest)
	f("a length out of range", postStart+"Content-Length: 99999999999999999999\r\n\r\nhello", badRequest)
	f("an unknown encoding", postStart+"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", badRequest)
	f("two encodings", chunkedStart+"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", badRequest)
	f("a stacked encoding", postStart+"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", badRequest)
	f("space before the colon", postStart+"Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n", badRequest)
	f("encoding in HTTP/1.0",
		"POST /open/x HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", badRequest)

	// Chunks and trailers
	f("a broken chunk", chunkedStart+"\r\nzz\r\nhello\r\n0\r\n\r\n", badRequest)
	f("a bare LF in a chunk extension", chunkedStart+"\r\n5;a\nb\r\nhello\r\n0\r\n\r\n", badRequest)
	f("a chunk longer than it says", chunkedStart+"\r\n3\r\nhello\r\n0\r\n\r\n", badRequest)
	f("a forbidden trailer", chunkedStart+"\r\n1\r\nx\r\n0\r\nContent-Length: 5\r\n\r\n", hasTrailers)
	f("a declared trailer", chunkedStart+"Trailer: X-A\r\n\r\n0\r\n\r\n", hasTrailers)
	f("a trailer", chunkedStart+"\r\n1\r\nx\r\n0\r\nX-A: b\r\n\r\n", hasTrailers)
	f("a trailer that ends in LF", chunkedStart+"\r\n1\r\nx\r\n0\r\nX-A: b\nX-B: c\r\n\r\n", hasTrailers)
	f("a trailer with space before the colon", chunkedStart+"\r\n1\r\nx\r\n0\r\nX-A : b\r\n\r\n", hasTrailers)
	f("a folded trailer", chunkedStart+"\r\n1\r\nx\r\n0\r\nX-A: b\r\n c\r\n\r\n", hasTrailers)

	// The host and the target
	f("two hosts", getStart+"Host: b\r\n\r\n", badRequest)
	f("no host", "GET /open/x HTTP/1.1\r\n\r\n", badRequest)
	f("a user in Host", "GET /open/x HTTP/1.1\r\nHost: u:p@a\r\n\r\n", badRequest)
	f("a path in Host", "GET /open/x HTTP/1.1\r\nHost: a/b\r\n\r\n", badRequest)
	f("a bracket in Host", "GET /open/x HTTP/1.1\r\nHost: a<b\r\n\r\n", badRequest)
	f("a quote in Host", "GET /open/x HTTP/1.1\r\nHost: \"a\"\r\n\r\n", badRequest)
	f("a URL for another host", "GET http://evil.example/open/x HTTP/1.1\r\nHost: a\r\n\r\n", badRequest)
	f("a URL without Host", "GET http://evil.example/open/x HTTP/1.0\r\n\r\n", badRequest)
	f("a host in the path", "GET //evil.example/open/x HTTP/1.0\r\n\r\n", badRequest)
	f("an asterisk", "GET * HTTP/1.1\r\nHost: a\r\n\r\n", badRequest)
	f("an authority", "CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n", badRequest)
	f("a user in the URL", "GET http://u:p@a/open/x HTTP/1.1\r\nHost: a\r\n\r\n", badRequest)
	f("a space in the target", "GET /open/x y HTTP/1.1\r\nHost: a\r\n\r\n", badRequest)

	// Header lines
	f("two content types", getStart+"Content-Type: text/plain\r\nContent-Type: text/xml\r\n\r\n", badRequest)
	f("a folded line", getStart+"X-Long: one\r\n two\r\n\r\n", badRequest)
	f("a folded first line", "GET /open/x HTTP/1.1\r\n Host: a\r\n\r\n", badRequest)
	f("a line that ends in LF", getStart+"X-Bare: 1\nX-Next: 2\r\n\r\n", badRequest)
	f("all lines end in LF", "GET /open/x HTTP/1.1\nHost: a\n\n", badRequest)
	f("a CR in a value", getStart+"X-Bad: a\rb\r\n\r\n", badRequest)
	f("a NUL in a value", getStart+"X-Bad: a\x00b\r\n\r\n", badRequest)
	f("a space in a name", getStart+"X Bad: 1\r\n\r\n", badRequest)
	f("no name", getStart+": 1\r\n\r\n", badRequest)
	f("no colon", getStart+"X-Bad\r\n\r\n", badRequest)
	// The status must follow from the kind of error, and not from a word in the request that the error may quote.
	f("the word timeout causes no 408", "GET /open/x?timeout=5 HTTP/1.1\r\nHost: a\r\nX-Bad\r\n\r\n", badRequest)

	// The version
	f("no version", "GET /open/x\r\nHost: a\r\n\r\n", badRequest)
	f("an invalid version", "GET /open/x HTTP/9\r\nHost: a\r\n\r\n", badRequest)
	f("HTTP/2.0 in text", "GET /open/x HTTP/2.0\r\nHost: a\r\n\r\n", unknownVersion)
	f("HTTP/1.2", "GET /open/x HTTP/1.2\r\nHost: a\r\n\r\n", unknownVersion)
}

// Chunk extensions are not part of the body, so max_body_bytes does not count them. The server allows 16 KiB of them
// for a whole body, and both requests have 20,000 bytes.
func TestChunkExtensionsAreLimited(t *testing.T) {
	t.Parallel()
	f := startRejectingNode(t)
	chunkWithExtension := func(bytes int) string { return "1;" + strings.Repeat("e", bytes) + "\r\nx\r\n" }
	upload := func(chunks string) string { return chunkedStart + "\r\n" + chunks + "0\r\n\r\n" }

	f("one long extension", upload(chunkWithExtension(20_000)), badRequest)
	f("many short extensions", upload(strings.Repeat(chunkWithExtension(200), 100)), badRequest)
}

// Some servers read these paths as /admin/x. They must not reach the upstream through the open route.
func TestAmbiguousPathsDoNotBypassAuthentication(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/admin/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/matrix/*", upstream: "${UPSTREAM}", allow_ambiguous_path: true}
`)
	get := func(path string) harness.Response {
		return harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n")
	}

	get("/admin/x").CheckProblem(t, 401, "token-missing")
	for _, path := range []string{
		"//admin/x",
		"/admin%2Fx",
		"/admin%5cx",
		"/.//admin/x",
		"/admin;/x",
		"/admin;a=b/x",
		"/ADMIN/x",
		"/%252e%252e/admin/x",
	} {
		get(path).CheckProblem(t, 400, "ambiguous-path")
	}

	// Only two requests pass: one on a route that allows ambiguous paths, and one that nobody reads as /admin/x.
	for _, path := range []string{"/matrix/%252e%252e/admin/x", "/Users/A;v=1"} {
		if got := get(path).Status; got != 200 {
			t.Errorf("%s: got status %d, want 200", path, got)
		}
	}
	expectUpstreamCount(t, upstream, 2)
}

func TestGatewayAnswersOptionsForTheWholeServer(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)

	resp := harness.RequestRaw(t, node.Addr, "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n")

	if allow := resp.Header.Get("Allow"); resp.Status != 204 || !strings.Contains(allow, "DELETE") {
		t.Errorf("got status %d and Allow: %q, want 204 and all methods", resp.Status, allow)
	}
	expectUpstreamCount(t, upstream, 0)
}

// These requests are invalid, or exceed the node's 2 KiB of headers or 1,000 bytes of body.
func TestHostileRequestsAreRejected(t *testing.T) {
	t.Parallel()
	f := startRejectingNode(t)
	long := strings.Repeat("x", 4096)

	f("an invalid method", "GE(T /open/x HTTP/1.1\r\nHost: a\r\n\r\n", badRequest)
	f("large headers", getStart+"X-Big: "+long+"\r\n\r\n", headersTooLarge)
	f("many headers", getStart+strings.Repeat("X-A: 1\r\n", 1000)+"\r\n", headersTooLarge)
	f("a long target", "GET /open/"+long+" HTTP/1.1\r\nHost: a\r\n\r\n", headersTooLarge)
	f("a large declared body", postStart+"Content-Length: 999999999999\r\n\r\n", bodyTooLarge)
	f("a large chunked body", chunkedStart+"\r\nfffffff\r\n"+strings.Repeat("x", 1001), bodyTooLarge)
	f("a large trailer", chunkedStart+"\r\n1\r\nx\r\n0\r\nX-Big: "+long+"\r\n\r\n", hasTrailers)
}

// These requests are unusual, but have only one meaning. The upstream receives them in the usual form.
func TestUnusualRequestsAreNormalized(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.StreamRoutes)

	tests := []struct {
		name    string
		request string

		wantURI     string // the route strips /open
		wantHeaders http.Header
	}{
		{name: "a URL as target", request: "GET http://a/open/x?y=1 HTTP/1.1\r\nHost: A\r\n\r\n", wantURI: "/x?y=1"},
		{name: "lower case", request: "GET /open/x HTTP/1.1\r\nhost: a\r\n\r\n", wantURI: "/x"},
		{name: "an empty line first", request: "\r\nGET /open/x HTTP/1.1\r\nHost: a\r\n\r\n", wantURI: "/x"},
		{name: "HTTP/1.0 without Host", request: "GET /open/x HTTP/1.0\r\n\r\n", wantURI: "/x"},
		{
			name:        "an upgrade to h2c is removed",
			request:     getStart + "Upgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: x\r\n\r\n",
			wantURI:     "/x",
			wantHeaders: http.Header{"Upgrade": nil, "Connection": nil, "Http2-Settings": nil},
		},
		{
			name:        "underscores cannot imitate a header of the gateway",
			request:     getStart + "x_real_ip: 6.6.6.6\r\nX_Own: 1\r\n\r\n",
			wantURI:     "/x",
			wantHeaders: http.Header{"X_real_ip": nil, "X_own": {"1"}},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := nodetest.Received(t, harness.RequestRaw(t, node.Addr, test.request))

			if got.URI != test.wantURI {
				t.Errorf("the upstream received %s, want %s", got.URI, test.wantURI)
			}
			for name, want := range test.wantHeaders {
				if !slices.Equal(got.Headers[name], want) {
					t.Errorf("the upstream received %s: %q, want %q", name, got.Headers[name], want)
				}
			}
		})
	}
}

func TestMaxConnectionsPerClient(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.StreamRoutes, "max_connections_per_client: 3")
	first, _ := nodetest.Dial(t, node, "")
	nodetest.Dial(t, node, "")
	nodetest.Dial(t, node, "")

	// The fourth connection is rejected without having sent anything.
	_, r := nodetest.Dial(t, node, "")
	resp := expectResponse(t, r, 429)
	body, _ := io.ReadAll(resp.Body)
	if !resp.Close || !bytes.Contains(body, []byte("too-many-connections")) {
		t.Errorf("got %s with close=%t, want too-many-connections and a closed connection", body, resp.Close)
	}
	// The log names the limit, and the setting that would exempt a proxy.
	nodetest.WaitForLog(t, node, "connection rejected", `"client_ip":"127.0.0.1"`,
		"server.max_connections_per_client is 3", "server.trusted_proxies")
	if got := nodetest.OpenConns(t, node); got != 3 {
		t.Errorf("%g connections are open, want 3", got)
	}

	// Closing a connection makes room for a new one.
	_ = first.Close()
	testutil.Eventually(t, "two connections are open", func() bool { return nodetest.OpenConns(t, node) == 2 })
	if got := node.Get("/open/x").Status; got != 200 {
		t.Errorf("got status %d on a new connection, want 200", got)
	}

	if got := node.Metrics().Sum("gateway_client_limit_rejected_total"); got != 1 {
		t.Errorf("%g rejected connections are counted, want 1", got)
	}
}

// All clients share the address of a proxy. So it can open three connections with a limit of one.
func TestTrustedProxiesHaveNoConnectionLimit(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.StreamRoutes, "max_connections_per_client: 1", "trusted_proxies: [127.0.0.1]")

	for range 3 {
		_, r := nodetest.Dial(t, node, getStart+"\r\n") // stays open
		expectResponse(t, r, 200)
	}
}

// The body of a rejected request contains another request, which must not be served.
func TestBodyOfRejectedRequestIsNotParsed(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	smuggled := "GET /open/smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
	first := fmt.Sprintf("POST /nowhere HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", len(smuggled), smuggled)
	second := "GET /open/second HTTP/1.1\r\nHost: a\r\n\r\n"

	_, r := nodetest.Dial(t, node, first+second)

	for _, want := range []int{404, 200} {
		_, _ = io.Copy(io.Discard, expectResponse(t, r, want).Body)
	}
	expectUpstreamCount(t, upstream, 1)
	if upstream.CountPath("/second") != 1 {
		t.Error("the upstream has not received the second request")
	}
}

// Many servers treat /a/ like /a. So /a/ gets a 400 if /a has a protection that the route for /a/ lacks.
func TestSlashDoesNotAvoidAuthentication(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
			if got := harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\nHost: a\r\n\r\n").Status; got != want {
				t.Errorf("%s: got status %d, want %d", path, got, want)
			}
		})
	}

	// The slash would lead from a protected route to an open one.
	f("/exact", 401)
	f("/exact/", 400)
	f("/closed/", 400)
	f("/closed/;x", 400) // some servers drop ";x"
	f("/closed/x", 200)  // nobody reads this as /closed

	// The route for the slash is at least as strict.
	f("/open", 301)
	f("/open/", 401)
	f("/denied/", 403)

	// Only the variant for X-Beta is protected.
	f("/beta/", 200)
	node.Get("/beta/", "X-Beta", "1").CheckProblem(t, 400, "ambiguous-path")
}

// Flask and Django convert the method to upper case, so they would run the handler for DELETE.
func TestMethodInLowerCaseDoesNotAvoidAuthentication(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/items/*", methods: [DELETE], upstream: "${UPSTREAM}", auth_required: true}
`)
	url := node.URL("/items/7")

	// "trace" would avoid another rule: a route accepts TRACE only if it lists that method.
	for _, method := range []string{"delete", "Delete", "DELETe", "trace"} {
		harness.Request(t, method, url, "").CheckProblem(t, 400, "bad-request")
		nodetest.SendHTTP2(t, h2cClient(t), method, url, nil).CheckProblem(t, 400, "bad-request")
	}
	expectUpstreamCount(t, upstream, 0)

	// A rare method in upper case is forwarded, even with a character that is no letter.
	nodetest.Received(t, harness.Request(t, "VERSION-CONTROL", url, ""))
}

// The memory and CPU time for a header grow with the number of its parts, not with its size. All of these requests fit
// into max_header_bytes. A header may have 400 cookies, 200 lines, and 32 names in Connection.
func TestHeaderWithTooManyPartsIsRejected(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`, "max_header_bytes: 32768")
	lines := func(count int) (headers []string) {
		for i := range count {
			headers = append(headers, fmt.Sprint("A", i), "b")
		}
		return headers
	}

	tests := []struct {
		name         string
		headers      []string
		isHTTP1Only  bool
		wantRejected bool
	}{
		{name: "600 cookies", headers: []string{"Cookie", strings.Repeat("a;", 600)}, wantRejected: true},
		{name: "180 cookies, as many as Chrome keeps", headers: []string{"Cookie", strings.Repeat("a=b; ", 180)}},
		{name: "500 lines", headers: lines(500), wantRejected: true},
		{name: "100 lines", headers: lines(100)},
		{
			name:         "100 names in Connection",
			headers:      []string{"Connection", strings.Repeat("b,", 100)},
			isHTTP1Only:  true,
			wantRejected: true,
		},
		{
			name:        "four names in Connection",
			headers:     []string{"Connection", "keep-alive, Upgrade, HTTP2-Settings, TE"},
			isHTTP1Only: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			responses := []harness.Response{node.For(t).Get("/", test.headers...)}
			if !test.isHTTP1Only {
				responses = append(responses, getOverHTTP2(t, h2cClient(t), node.URL("/"), test.headers...))
			}

			for _, resp := range responses {
				if test.wantRejected {
					resp.CheckProblem(t, 431, "headers-too-large")
				} else {
					nodetest.Received(t, resp)
				}
			}
		})
	}

	// The log says which limit the 600 cookies have exceeded.
	nodetest.WaitForLog(t, node, "more than 400 cookies")
}
