package proxy

import (
	"bufio"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// forwardAndCapture forwards a request on a route with default settings, and returns what the upstream has received.
func forwardAndCapture(t *testing.T, exchange *Exchange) string {
	t.Helper()
	upstream := startUpstream(t, always(okResponse))
	forward(t, newTestRoute(t, upstream.url), exchange)
	return upstream.lastRequest(t)
}

func TestHopByHopHeadersOfARequestAreDropped(t *testing.T) {
	t.Parallel()
	f := func(wantDropped string, headers ...string) {
		t.Helper()
		t.Run(wantDropped, func(t *testing.T) {
			t.Helper()
			got := forwardAndCapture(t, newExchange(t, get("/", append(headers, "X-Kept: yes")...)))

			if value := headerValue(got, wantDropped); value != "" {
				t.Errorf("%q: the upstream got %s: %s", headers, wantDropped, value)
			}
			if headerValue(got, "X-Kept") != "yes" {
				t.Errorf("%q: X-Kept is lost", headers)
			}
		})
	}

	f("Connection", "Connection: keep-alive, X-Hop", "X-Hop: 1") // removing X-Hop is the job of node/server
	f("Keep-Alive", "Keep-Alive: timeout=5")
	f("Proxy-Connection", "Proxy-Connection: keep-alive")
	f("Proxy-Authorization", "Proxy-Authorization: Basic eA==")
	f("TE", "TE: gzip, trailers") // only a plain "TE: trailers" is passed on
	f("Upgrade", "Upgrade: h2c")
	f("HTTP2-Settings", "HTTP2-Settings: x")
	f("Expect", "Expect: 100-continue")

	// Some servers treat _ like -.
	f("Proxy_Authorization", "Proxy_Authorization: Basic eA==")
	f("Keep_Alive", "keep_alive: timeout=5")
}

// Without its Content-Length, the upstream would read the body as another request.
func TestConnectionHeaderCannotRemoveFraming(t *testing.T) {
	t.Parallel()
	raw := request("POST", "/", "Connection: Host, Content-Length", "Content-Length: 2") + "hi"

	got := forwardAndCapture(t, newExchange(t, raw))

	if headerValue(got, "Content-Length") != "2" || !strings.HasSuffix(got, "\n\nhi") {
		t.Errorf("got %q, want the body and its length", got)
	}
	if headerValue(got, "Host") == "" {
		t.Errorf("got %q, want a Host", got)
	}
}

// Authentication has set X-User-ID and removed X-Role. Some servers ignore the case and the punctuation of a name, so
// no spelling of them may pass.
func TestClientCannotForgeIdentityHeaders(t *testing.T) {
	t.Parallel()
	f := func(clientHeaders ...string) {
		t.Helper()
		t.Run(testutil.CaseName(clientHeaders), func(t *testing.T) {
			t.Helper()
			exchange := newExchange(t, get("/", clientHeaders...))
			exchange.Headers = []Header{{"X-User-ID", "alice"}}
			exchange.Remove = []string{"X-Role"}

			got := forwardAndCapture(t, exchange)

			if user := headerValue(got, "X-User-ID"); user != "alice" {
				t.Errorf("%q: X-User-ID is %q, want alice", clientHeaders, user)
			}
			if strings.Contains(got, "mallory") {
				t.Errorf("%q: the client's value has reached the upstream:\n%s", clientHeaders, got)
			}
		})
	}

	f() // an honest client
	f("X-User-ID: mallory")
	f("x-user-id: mallory", "X-USER-ID: mallory")
	f("X_User_ID: mallory")
	f("X.User.ID: mallory")
	f("X~User!ID: mallory")
	f("X-User_Id: mallory")
	f("Connection: X-User-ID", "X-User-ID: mallory")
	f("X-Role: mallory")
	f("X_Role: mallory")
}

func TestInvalidHeaderNamesAreDropped(t *testing.T) {
	t.Parallel()
	exchange := newExchange(t, get("/", "X-Kept: yes"))
	// A name may contain neither a space nor an @. These are set directly, exactly as they are written.
	exchange.Request.Header.DisableNormalizing()
	exchange.Request.Header.Set("X Forwarded For", "mallory")
	exchange.Request.Header.Set("x@y", "mallory")
	exchange.Request.Header.EnableNormalizing()

	outbound := &transport.Request{Request: &fasthttp.Request{}}
	new(Forwarder).rewriteRequest(exchange, outbound)

	if got := outbound.Header.String(); strings.Contains(got, "mallory") || !strings.Contains(got, "X-Kept: yes") {
		t.Errorf("got %q, want X-Kept and nothing from mallory", got)
	}
}

func TestRequestIDAndTraceOfTheGatewayReplaceThoseOfTheClient(t *testing.T) {
	t.Parallel()
	raw := get("/", "traceparent: 00-old", "tracestate: old", "X-Request-ID: old", "X_Request_ID: old")
	exchange := newExchange(t, raw)
	exchange.RequestID = "id-1"
	exchange.Trace = spanContext(0xab)

	got := forwardAndCapture(t, exchange)

	if id := headerValue(got, "X-Request-ID"); id != "id-1" {
		t.Errorf("got the request ID %q, want id-1", id)
	}
	const wantParent = "00-ab000000000000000000000000000000-ab00000000000000-01" // 01 means sampled
	if parent := headerValue(got, "traceparent"); parent != wantParent {
		t.Errorf("got the traceparent %q, want %q", parent, wantParent)
	}
	if strings.Contains(got, "old") {
		t.Errorf("a value of the client has reached the upstream:\n%s", got)
	}
}

// HTTP client libraries add these headers to a request that has none. A proxy must not.
func TestUpstreamGetsNoDefaultHeaders(t *testing.T) {
	t.Parallel()
	got := forwardAndCapture(t, newExchange(t, request("POST", "/", "Content-Length: 2")+"hi"))

	for _, name := range []string{"Content-Type", "User-Agent", "Authorization", "Accept-Encoding"} {
		if value := headerValue(got, name); value != "" {
			t.Errorf("the upstream got %s: %s, which the client has not sent", name, value)
		}
	}
}

// fasthttp turns user:password@ in a parsed URL into an Authorization header when it writes a request.
func TestUserinfoDoesNotBecomeAuthorization(t *testing.T) {
	t.Parallel()
	for name, raw := range map[string]string{
		"in the target": "GET http://us:pw@evil.example/p HTTP/1.1\r\nHost: evil.example\r\n\r\n",
		"in Host":       "GET /p HTTP/1.1\r\nHost: us:pw@shop.example\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			exchange := newExchange(t, raw)
			_ = exchange.Request.URI().Username() // parses the URL, as any code does that reads the path
			exchange.Path = "/p"                  // as the router would; newExchange takes the whole target

			got := forwardAndCapture(t, exchange)

			if value := headerValue(got, "Authorization"); value != "" {
				t.Errorf("%q: the upstream got Authorization: %s", raw, value)
			}
			if !strings.HasPrefix(got, "GET /p HTTP/1.1\n") {
				t.Errorf("%q: the upstream got %q, want GET /p", raw, got)
			}
		})
	}
}

// A client that closes its own connection after each request must not cost the gateway its pooled connection.
func TestConnectionCloseIsNotForwarded(t *testing.T) {
	t.Parallel()
	for name, raw := range map[string]string{
		"explicit":           get("/", "Connection: close"),
		"implied by HTTP1.0": "GET / HTTP/1.0\r\nHost: shop.example\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			upstream := startUpstream(t, always(okResponse))
			route := newTestRoute(t, upstream.url)

			for range 3 {
				forward(t, route, newExchange(t, raw))
			}

			got := upstream.lastRequest(t)
			if headerValue(got, "Connection") != "" || !strings.Contains(got, " HTTP/1.1\n") {
				t.Errorf("the upstream got %q, want HTTP/1.1 without Connection", got)
			}
			if conns := upstream.connections(); conns != 1 {
				t.Errorf("three requests used %d connections, want 1", conns)
			}
		})
	}
}

func TestHopByHopHeadersOfAResponseAreDropped(t *testing.T) {
	t.Parallel()
	// No response has a Content-Type, and the gateway must not invent one.
	unwanted := []string{"Connection", "Keep-Alive", "Proxy-Authenticate", "Upgrade", "X-Hop", "Content-Type"}
	f := func(response string) {
		t.Helper()
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			t.Helper()
			upstream := startUpstream(t, always(response))
			exchange := newExchange(t, get("/"))

			forward(t, newTestRoute(t, upstream.url), exchange)

			exchange.Response.Header.SetNoDefaultContentType(true) // as the server does
			head := exchange.Response.Header.String()
			for _, name := range unwanted {
				if got := headerValue(head, name); got != "" {
					t.Errorf("%q: the client gets %s: %s", response, name, got)
				}
			}
			if !strings.HasPrefix(head, "HTTP/1.1 200 ") || !strings.Contains(head, "X-Kept: yes") {
				t.Errorf("%q: got %q, want HTTP/1.1 200 with X-Kept", response, head)
			}
			if body := string(exchange.Response.Body()); body != "ok" {
				t.Errorf("%q: got the body %q, want ok", response, body)
			}
		})
	}

	// X-Hop is hop-by-hop because Connection lists it.
	f("HTTP/1.1 200 OK\r\nConnection: X-Hop, keep-alive\r\nKeep-Alive: 5\r\nX-Hop: 1\r\n" +
		"X-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 200 OK\r\nConnection: close\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 200 OK\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	// The version is per hop too, and the client gets the final response instead of the 103.
	f("HTTP/1.0 200 OK\r\nX-Kept: yes\r\nUpgrade: h2c\r\nProxy-Authenticate: x\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
}

func TestInvalidPartsOfResponseHeaderAreDropped(t *testing.T) {
	t.Parallel()
	// The reason phrase has a control character, and one name has a space.
	upstream := startUpstream(t, always("HTTP/1.1 200 O\x01K\r\nX Bad: 1\r\nX-Good: 1\r\nContent-Length: 0\r\n\r\n"))
	exchange := newExchange(t, get("/"))

	forward(t, newTestRoute(t, upstream.url), exchange)

	got := exchange.Response.Header.String()
	if strings.Contains(got, "Bad") || strings.Contains(got, "\x01") {
		t.Errorf("got %q, want neither invalid part", got)
	}
	if !strings.Contains(got, "X-Good: 1") {
		t.Errorf("got %q, want X-Good", got)
	}
}

// The client gets the announced length, but no body. A faulty upstream could still send that body, so the connection is
// reused only if no length was announced.
func TestResponsesWithoutBodyKeepTheirContentLength(t *testing.T) {
	t.Parallel()
	const noLength = -2 // what fasthttp returns without a Content-Length
	tests := []struct {
		method   string
		response string

		wantStatus      int
		wantLength      int
		wantConnections int // for two requests
	}{
		{
			method:          "HEAD",
			response:        "HTTP/1.1 200 OK\r\nContent-Length: 42\r\n\r\n",
			wantStatus:      200,
			wantLength:      42,
			wantConnections: 2,
		},
		{
			method:          "GET",
			response:        "HTTP/1.1 304 Not Modified\r\nContent-Length: 42\r\n\r\n",
			wantStatus:      304,
			wantLength:      42,
			wantConnections: 2,
		},
		{
			method:          "GET",
			response:        "HTTP/1.1 304 Not Modified\r\n\r\n",
			wantStatus:      304,
			wantLength:      noLength,
			wantConnections: 1,
		},
		{
			method:          "GET",
			response:        "HTTP/1.1 204 No Content\r\n\r\n",
			wantStatus:      204,
			wantLength:      noLength,
			wantConnections: 1,
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.method, test.response), func(t *testing.T) {
			upstream := startUpstream(t, always(test.response))
			route := newTestRoute(t, upstream.url)

			for range 2 { // the second request shows whether the connection is reused
				exchange := newExchange(t, request(test.method, "/"))
				forward(t, route, exchange)

				status, length := exchange.Response.StatusCode(), exchange.Response.Header.ContentLength()
				if status != test.wantStatus || length != test.wantLength {
					t.Errorf("got %d with length %d, want %d with %d", status, length, test.wantStatus, test.wantLength)
				}
				if body := exchange.Response.Body(); len(body) != 0 {
					t.Errorf("got the body %q, want none", body)
				}
			}

			if got := upstream.connections(); got != test.wantConnections {
				t.Errorf("got %d connections, want %d", got, test.wantConnections)
			}
		})
	}
}

func TestUpstreamGetsItsBasePathAndTheTargetWithoutThePrefix(t *testing.T) {
	t.Parallel()
	tests := []struct {
		basePath    string // in the URL of the upstream
		stripPrefix string
		target      string // of the client
		want        string
	}{
		{target: "/a/b", want: "/a/b"},
		{target: "/a%3Bb?x=%2F..%2f&y=+", want: "/a%3Bb?x=%2F..%2f&y=+"},
		{target: "/a?", want: "/a?"},

		{basePath: "/", target: "/a", want: "/a"},
		{basePath: "/base/", target: "/a", want: "/base/a"},
		{basePath: "/base", stripPrefix: "/api", target: "/api", want: "/base/"},

		{stripPrefix: "/api/users", target: "/api/users", want: "/"},
		{stripPrefix: "/api/users", target: "/api/users/", want: "/"},
		{stripPrefix: "/api/users", target: "/api/users/1?q", want: "/1?q"},
		{stripPrefix: "/api/users/", target: "/api/users/1", want: "/1"},
		{stripPrefix: "/api/users", target: "/api/usersX", want: "/api/usersX"}, // only whole segments
		{stripPrefix: "/", target: "/a", want: "/a"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.basePath, test.stripPrefix, test.target), func(t *testing.T) {
			upstream := startUpstream(t, always(okResponse))
			route := newTestRoute(t, upstream.url+test.basePath, withStripPrefix(test.stripPrefix))

			mustGet(t, route, test.target)

			got := upstream.lastRequest(t)
			if line, _, _ := strings.Cut(got, "\n"); line != "GET "+test.want+" HTTP/1.1" {
				t.Errorf("%+v: got %q", test, line)
			}
			if host := headerValue(got, "Host"); host != upstream.addr {
				t.Errorf("Host is %q, want %q", host, upstream.addr)
			}
		})
	}
}

// Whatever a client sends, the upstream gets a valid header, in which the gateway's rules and identity hold.
func FuzzRewrite(f *testing.F) {
	f.Add("GET /a HTTP/1.1\r\nHost: h\r\nConnection: x-user-id, close\r\nX_User_ID: mallory\r\nX Y: 1\r\n\r\n")
	f.Add("POST / HTTP/1.0\r\nHost: u:p@h\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	f.Add("PUT http://u:p@h/?q HTTP/1.1\r\nHost: h\r\nTE: x\r\nContent-Length: 1\r\nCookie: a=b\r\nCookie: c\r\n\r\nx")
	f.Add("GET / HTTP/1.1\r\nHost: h\r\nX_Gate: mallory\r\nConnection: X-Gate\r\nx-drop: 1\r\nX_Drop: 1\r\n\r\n")

	rules := rewrite.Rules[string]{Set: map[string]string{"X-Gate": "open"}, Remove: []string{"X-Drop"}}
	route := &Forwarder{headers: rewrite.Compile(rules)}
	f.Fuzz(func(t *testing.T, raw string) {
		exchange := &Exchange{
			Request: &fasthttp.Request{},
			Path:    "/p",
			Headers: []Header{{"X-User-ID", "alice"}},
			Remove:  []string{"X-Role"},
		}
		err := exchange.Request.Read(bufio.NewReader(strings.NewReader(raw)))
		if err != nil || len(exchange.Request.Header.PeekTrailerKeys()) > 0 {
			return // the server rejects malformed requests and trailers
		}

		outbound := &transport.Request{Request: &fasthttp.Request{}}
		route.rewriteRequest(exchange, outbound)
		route.setURL(exchange, &outbound.Header, upstreamURL{authority: "users:80", base: "/base"})
		var wire strings.Builder
		w := bufio.NewWriter(&wire)
		if err := outbound.Write(w); err != nil {
			return // the request would not be sent
		}
		_ = w.Flush()

		head, _, _ := strings.Cut(wire.String(), "\r\n\r\n")
		checkRewritten(t, strings.Split(head, "\r\n"))
	})
}

// checkRewritten checks the lines of a header from FuzzRewrite. It has the gateway's path, one Host, and the gateway's
// values of X-User-ID and X-Gate. It has no hop-by-hop or removed field, in any spelling.
func checkRewritten(t *testing.T, lines []string) {
	t.Helper()
	parts := strings.Split(lines[0], " ")
	if len(parts) != 3 || !strings.HasPrefix(parts[1], "/base/p") || parts[2] != "HTTP/1.1" {
		t.Fatalf("got the request line %q, want /base/p over HTTP/1.1", lines[0])
	}

	values := map[string][]string{} // by the name in lower case, with - for all punctuation
	punctuation := regexp.MustCompile(`[^A-Za-z0-9]`)
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ": ")
		if !httptoken.IsValid([]byte(name)) {
			t.Fatalf("the name is not a token: %q", line)
		}
		name = strings.ToLower(punctuation.ReplaceAllString(name, "-"))
		values[name] = append(values[name], value)
	}

	for _, name := range []string{
		"connection", "keep-alive", "te", "upgrade", "expect", "proxy-authorization",
		"x-role", "x-drop", "forwarded", "x-real-ip",
	} {
		if len(values[name]) > 0 {
			t.Errorf("%s was passed on: %q", name, lines)
		}
	}
	for name, want := range map[string]string{"x-user-id": "alice", "x-gate": "open"} {
		if !slices.Equal(values[name], []string{want}) {
			t.Errorf("%s is %q, want only %q", name, values[name], want)
		}
	}
	if len(values["host"]) != 1 || len(values["content-length"]) > 1 {
		t.Errorf("got %q, want one Host and at most one Content-Length", lines)
	}
}

// fasthttp would drop the cookies that it cannot parse.
func TestCookiesAreForwardedUnchanged(t *testing.T) {
	t.Parallel()
	f := func(headers, wantCookie string) {
		t.Helper()
		t.Run(testutil.CaseName(headers), func(t *testing.T) {
			t.Helper()
			received := forwardAndCapture(t, newExchange(t, get("/", headers)))
			if got := headerValue(received, "Cookie"); got != wantCookie {
				t.Errorf("%q: the upstream got %q, want %q", headers, got, wantCookie)
			}
		})
	}

	f(`Cookie: a=1; b=2`, `a=1; b=2`)
	f(`Cookie: a=1; b={"k":"v"}; c=2`, `a=1; b={"k":"v"}; c=2`)
	f(`Cookie: a="q; c=2`, `a="q; c=2`)
	f(`Cookie: s="1"`, `s="1"`)
	f(`Cookie: =v`, `=v`)
	f("Cookie: a=1\r\ncookie: b=2", `a=1; b=2`) // several lines become one
	f(`X-Other: 1`, ``)                         // no Cookie is invented
}

// Some servers treat _ like -. They must not find a second Content-Length or Transfer-Encoding.
func TestFramingHeadersWithUnderscoreAreDropped(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"Content_Length", "Transfer_Encoding"} {
		t.Run(name, func(t *testing.T) {
			got := forwardAndCapture(t, newExchange(t, get("/", name+": 9")))

			if strings.Contains(strings.ToLower(got), strings.ToLower(name)) {
				t.Errorf("the upstream got %q, want no %s", got, name)
			}
		})
	}
}

// BenchmarkRewrite rewrites the request of a browser for the upstream.
func BenchmarkRewrite(b *testing.B) {
	const raw = "GET /api/1?a=b HTTP/1.1\r\nHost: a.example\r\nUser-Agent: Mozilla/5.0\r\nAccept: */*\r\n" +
		"Accept-Encoding: gzip, br\r\n" +
		"Accept-Language: en\r\nCookie: a=1; b=2\r\nAuthorization: Bearer x\r\nConnection: keep-alive\r\n\r\n"
	route := &Forwarder{}
	request := &fasthttp.Request{}
	outbound := &transport.Request{Request: &fasthttp.Request{}}
	reader := bufio.NewReader(nil)
	ids := []Header{{"X-User-ID", "alice"}}
	drop := []string{"X-User-ID", "Authorization"}

	b.ReportAllocs()
	for b.Loop() {
		reader.Reset(strings.NewReader(raw))
		if err := request.Read(reader); err != nil {
			b.Fatal(err)
		}
		exchange := &Exchange{
			Request:   request,
			Path:      "/api/1",
			Headers:   ids,
			Remove:    drop,
			RequestID: "0123456789abcdef",
			Client: Client{Forwarded: header.Forwarded{
				Host:   "a.example",
				Scheme: "http",
				Peer:   netip.MustParseAddr("192.0.2.1"),
				IP:     netip.MustParseAddr("192.0.2.1"),
			}},
		}
		outbound.Reset()
		route.rewriteRequest(exchange, outbound)
	}
}
