package proxy

import (
	"bufio"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sent forwards the request and returns what the upstream received.
func sent(t *testing.T, raw string, change ...func(*Exchange)) string {
	t.Helper()
	up := startTestServer(t, always(ok))
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
	ex := newExchange(t, raw)
	for _, f := range change {
		f(ex)
	}
	forward(t, u, ex)
	return up.last(t)
}

func TestRequestHopByHop(t *testing.T) {
	t.Parallel()
	f := func(name string, headers ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			head := sent(t, get("/", append(headers, "X-Kept: yes")...))
			if got := field(head, name); got != "" {
				t.Errorf("%q: the upstream got %s: %s", headers, name, got)
			}
			if field(head, "X-Kept") != "yes" {
				t.Errorf("%q: X-Kept is lost", headers)
			}
		})
	}
	f("Connection", "Connection: keep-alive, X-Hop", "X-Hop: 1")
	f("Keep-Alive", "Keep-Alive: timeout=5")
	f("Proxy-Connection", "Proxy-Connection: keep-alive")
	f("Proxy-Authorization", "Proxy-Authorization: Basic eA==")
	f("TE", "TE: gzip, trailers")
	f("Upgrade", "Upgrade: h2c")
	f("HTTP2-Settings", "HTTP2-Settings: x")
	f("Proxy_Authorization", "Proxy_Authorization: Basic eA==")
	f("Keep_Alive", "keep_alive: timeout=5")
	f("Expect", "Expect: 100-continue")
}

func TestConnectionHeaderCannotRemoveFraming(t *testing.T) {
	t.Parallel()
	const raw = "POST / HTTP/1.1\r\nHost: shop.example\r\nConnection: Host, Content-Length\r\n" +
		"Content-Length: 2\r\n\r\nhi"
	head := sent(t, raw)
	if field(head, "Content-Length") != "2" || !strings.HasSuffix(head, "\n\nhi") || field(head, "Host") == "" {
		t.Errorf("got %q", head)
	}
}

func TestIdentityHeaders(t *testing.T) {
	t.Parallel()
	identity := func(ex *Exchange) {
		ex.Headers = []Header{{"X-User-ID", "alice"}}
		ex.Remove = []string{"X-Role"}
	}
	f := func(headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(headers), func(t *testing.T) {
			t.Helper()
			head := sent(t, get("/", headers...), identity)
			if got := field(head, "X-User-ID"); got != "alice" {
				t.Errorf("%q: X-User-ID is %q", headers, got)
			}
			if strings.Contains(head, "mallory") {
				t.Errorf("%q: the client's word reached the upstream:\n%s", headers, head)
			}
		})
	}
	f()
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
	ex := newExchange(t, get("/", "X-Kept: yes"))
	ex.Request.Header.DisableNormalizing()
	ex.Request.Header.Set("X Forwarded For", "mallory")
	ex.Request.Header.Set("x@y", "mallory")
	ex.Request.Header.EnableNormalizing()
	outbound := &transport.Request{Request: &fasthttp.Request{}}
	(&Forwarder{}).rewriteRequest(ex, outbound)
	if head := outbound.Header.String(); strings.Contains(head, "mallory") || !strings.Contains(head, "X-Kept: yes") {
		t.Errorf("got %q", head)
	}
}

func TestRequestIDAndTrace(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(ok))
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
	ex := newExchange(t, get("/", "traceparent: 00-old", "tracestate: old", "X-Request-ID: old", "X_Request_ID: old"))
	ex.RequestID, ex.Trace = "id-1", identifiers(0xab)
	forward(t, u, ex)
	head := up.last(t)
	want := "00-ab" + strings.Repeat("0", 30) + "-ab" + strings.Repeat("0", 14) + "-01"
	if field(head, "X-Request-ID") != "id-1" || field(head, "traceparent") != want || strings.Contains(head, "old") {
		t.Errorf("got:\n%s", head)
	}
}

func TestRewriteAddsNoHeaders(t *testing.T) {
	t.Parallel()
	head := sent(t, "POST / HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 2\r\n\r\nhi")
	for _, name := range []string{"Content-Type", "User-Agent", "Authorization", "Accept-Encoding"} {
		if got := field(head, name); got != "" {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestUserinfoDoesNotBecomeAuthorization(t *testing.T) {
	t.Parallel()
	f := func(line string) {
		t.Helper()
		t.Run(testutil.CaseName(line), func(t *testing.T) {
			t.Helper()
			head := sent(t, line, func(ex *Exchange) {
				_ = ex.Request.URI().Username() // parsed, as by any code that reads the path
				ex.Path = "/p"
			})
			if got := field(head, "Authorization"); got != "" {
				t.Errorf("%q: Authorization: %s", line, got)
			}
			if !strings.HasPrefix(head, "GET /p HTTP/1.1\n") {
				t.Errorf("%q: got %q", line, head)
			}
		})
	}
	f("GET http://us:pw@evil.example/p HTTP/1.1\r\nHost: evil.example\r\n\r\n")
	f("GET /p HTTP/1.1\r\nHost: us:pw@shop.example\r\n\r\n")
}

func TestConnectionCloseIsNotForwarded(t *testing.T) {
	t.Parallel()
	f := func(raw string) {
		t.Helper()
		t.Run(testutil.CaseName(raw), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(ok))
			u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
			for range 3 {
				forward(t, u, newExchange(t, raw))
			}
			head := up.last(t)
			if field(head, "Connection") != "" || !strings.Contains(head, " HTTP/1.1\n") || up.connections() != 1 {
				t.Errorf("%q: %d connections, got:\n%s", raw, up.connections(), head)
			}
		})
	}
	f(get("/", "Connection: close"))
	f("GET / HTTP/1.0\r\nHost: shop.example\r\n\r\n")
}

func TestResponseHopByHop(t *testing.T) {
	t.Parallel()
	f := func(response string) {
		t.Helper()
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(response))
			ex := newExchange(t, get("/"))
			forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url)), ex)
			ex.Response.Header.SetNoDefaultContentType(true)
			head := ex.Response.Header.String()
			for _, name := range []string{
				"Connection",
				"Keep-Alive",
				"Proxy-Authenticate",
				"Upgrade",
				"X-Hop",
				"Content-Type",
			} {
				if got := field(strings.ReplaceAll(head, "\r", ""), name); got != "" {
					t.Errorf("%q: %s: %s", response, name, got)
				}
			}
			if !strings.HasPrefix(head, "HTTP/1.1 200 ") || !strings.Contains(head, "X-Kept: yes") ||
				string(ex.Response.Body()) != "ok" {
				t.Errorf("%q: got %q %q", response, head, ex.Response.Body())
			}
		})
	}
	f("HTTP/1.1 200 OK\r\nConnection: X-Hop, keep-alive\r\nKeep-Alive: 5\r\nX-Hop: 1\r\n" +
		"X-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 200 OK\r\nConnection: close\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 200 OK\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.0 200 OK\r\nX-Kept: yes\r\nUpgrade: h2c\r\nProxy-Authenticate: x\r\nContent-Length: 2\r\n\r\nok")
	f("HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nX-Kept: yes\r\nContent-Length: 2\r\n\r\nok")
}

func TestInvalidPartsOfResponseHeaderAreDropped(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always("HTTP/1.1 200 O\x01K\r\nX Bad: 1\r\nX-Good: 1\r\nContent-Length: 0\r\n\r\n"))
	ex := newExchange(t, get("/"))
	forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url)), ex)
	got := ex.Response.Header.String()
	if strings.Contains(got, "Bad") || strings.Contains(got, "\x01") || !strings.Contains(got, "X-Good: 1") {
		t.Errorf("got %q", got)
	}
}

func TestResponsesWithoutBody(t *testing.T) {
	t.Parallel()

	type testCase struct {
		method          string
		response        string
		wantStatus      int
		wantLength      int // -2 if there is no Content-Length
		wantConnections int
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.method, tc.response), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(tc.response))
			u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
			for range 2 {
				ex := newExchange(t, request(tc.method, "/"))
				forward(t, u, ex)
				if ex.Response.StatusCode() != tc.wantStatus || ex.Response.Header.ContentLength() != tc.wantLength ||
					len(ex.Response.Body()) != 0 {
					t.Errorf("%s: got %d, length %d, body %q",
						tc.method, ex.Response.StatusCode(), ex.Response.Header.ContentLength(), ex.Response.Body())
				}
			}
			if up.connections() != tc.wantConnections {
				t.Errorf("%s %d: %d connections, want %d",
					tc.method, tc.wantStatus, up.connections(), tc.wantConnections)
			}
		})
	}

	f(testCase{
		method:          "HEAD",
		response:        "HTTP/1.1 200 OK\r\nContent-Length: 42\r\n\r\n",
		wantStatus:      200,
		wantLength:      42,
		wantConnections: 2,
	})
	f(testCase{
		method:          "GET",
		response:        "HTTP/1.1 304 Not Modified\r\nContent-Length: 42\r\n\r\n",
		wantStatus:      304,
		wantLength:      42,
		wantConnections: 2,
	})
	f(testCase{
		method:          "GET",
		response:        "HTTP/1.1 304 Not Modified\r\n\r\n",
		wantStatus:      304,
		wantLength:      -2,
		wantConnections: 1,
	})
	f(testCase{
		method:          "GET",
		response:        "HTTP/1.1 204 No Content\r\n\r\n",
		wantStatus:      204,
		wantLength:      -2,
		wantConnections: 1,
	})
}

func TestTarget(t *testing.T) {
	t.Parallel()

	type testCase struct {
		basePath    string
		stripPrefix string
		target      string
		want        string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.basePath, tc.stripPrefix, tc.target), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(ok))
			config := configFor(up.url+tc.basePath, func(c *UpstreamConfig) { c.StripPrefix = tc.stripPrefix })
			u := newTestProxy(t, pool.Options{}).Forwarder("", config)
			forward(t, u, newExchange(t, get(tc.target)))
			head := up.last(t)
			if line, _, _ := strings.Cut(head, "\n"); line != "GET "+tc.want+" HTTP/1.1" {
				t.Errorf("%s + %s - %s: got %q, want %s", tc.basePath, tc.target, tc.stripPrefix, line, tc.want)
			}
			if field(head, "Host") != up.addr {
				t.Errorf("Host is %q, want %q", field(head, "Host"), up.addr)
			}
		})
	}

	f(testCase{target: "/a/b", want: "/a/b"})
	f(testCase{target: "/a%3Bb?x=%2F..%2f&y=+", want: "/a%3Bb?x=%2F..%2f&y=+"})
	f(testCase{target: "/a?", want: "/a?"})
	f(testCase{basePath: "/", target: "/a", want: "/a"})
	f(testCase{basePath: "/base/", target: "/a", want: "/base/a"})
	f(testCase{basePath: "/base", stripPrefix: "/api", target: "/api", want: "/base/"})
	f(testCase{stripPrefix: "/api/users", target: "/api/users", want: "/"})
	f(testCase{stripPrefix: "/api/users", target: "/api/users/", want: "/"})
	f(testCase{stripPrefix: "/api/users", target: "/api/users/1?q", want: "/1?q"})
	f(testCase{stripPrefix: "/api/users/", target: "/api/users/1", want: "/1"})
	f(testCase{stripPrefix: "/api/users", target: "/api/usersX", want: "/api/usersX"})
	f(testCase{stripPrefix: "/", target: "/a", want: "/a"})
}

func FuzzRewrite(f *testing.F) {
	f.Add("GET /a HTTP/1.1\r\nHost: h\r\nConnection: x-user-id, close\r\nX_User_ID: mallory\r\nX Y: 1\r\n\r\n")
	f.Add("POST / HTTP/1.0\r\nHost: u:p@h\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
	f.Add("PUT http://u:p@h/?q HTTP/1.1\r\nHost: h\r\nTE: x\r\nContent-Length: 1\r\nCookie: a=b\r\nCookie: c\r\n\r\nx")
	f.Add("GET / HTTP/1.1\r\nHost: h\r\nX_Gate: mallory\r\nConnection: X-Gate\r\nx-drop: 1\r\nX_Drop: 1\r\n\r\n")
	rules := rewrite.Rules[string]{Set: map[string]string{"X-Gate": "open"}, Remove: []string{"X-Drop"}}
	u := &Forwarder{headers: rewrite.Compile(rules)}
	f.Fuzz(func(t *testing.T, raw string) {
		outbound := &transport.Request{Request: &fasthttp.Request{}}
		ex := &Exchange{
			Request: &fasthttp.Request{},
			Path:    "/p",
			Headers: []Header{{"X-User-ID", "alice"}},
			Remove:  []string{"X-Role"},
		}
		err := ex.Request.Read(bufio.NewReader(strings.NewReader(raw)))
		if err != nil || len(ex.Request.Header.PeekTrailerKeys()) > 0 {
			return // the gateway rejects trailers
		}
		u.rewriteRequest(ex, outbound)
		u.setURL(ex, &outbound.Header, upstreamURL{authority: "users:80", base: "/base"})
		var out strings.Builder
		w := bufio.NewWriter(&out)
		if err := outbound.Write(w); err != nil {
			return
		}
		_ = w.Flush()
		head, _, _ := strings.Cut(out.String(), "\r\n\r\n")
		checkRewritten(t, ex, strings.Split(head, "\r\n"))
	})
}

func checkRewritten(t *testing.T, ex *Exchange, lines []string) {
	t.Helper()
	fields := strings.Split(lines[0], " ")
	if len(fields) != 3 || !strings.HasPrefix(fields[1], "/base/p") || fields[2] != "HTTP/1.1" {
		t.Fatalf("request line %q", lines[0])
	}
	count := map[string]int{}
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ": ")
		if !httptoken.IsValid([]byte(name)) {
			t.Fatalf("not a token: %q", line)
		}
		name = strings.ToLower(regexp.MustCompile(`[^A-Za-z0-9]`).ReplaceAllString(name, "-"))
		count[name]++
		switch name {
		case "connection", "keep-alive", "te", "upgrade", "expect", "proxy-authorization",
			"x-role", "x-drop", "forwarded", "x-real-ip":
			t.Fatalf("%q was passed on", line)
		case "x-user-id":
			if value != "alice" {
				t.Fatalf("got %q", line)
			}
		case "x-gate":
			if value != "open" {
				t.Fatalf("got %q", line)
			}
		}
	}
	if count["x-user-id"] != 1 || count["x-gate"] != 1 || count["host"] != 1 || count["content-length"] > 1 {
		t.Fatalf("got %v", count)
	}
}

// Cookies are forwarded unchanged. fasthttp would drop those that it cannot parse.
func TestCookiesAreForwardedUnchanged(t *testing.T) {
	t.Parallel()
	f := func(want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(headers), func(t *testing.T) {
			t.Helper()
			if got := field(sent(t, get("/", headers...)), "Cookie"); got != want {
				t.Errorf("%q: the upstream got %q, want %q", headers, got, want)
			}
		})
	}
	f(`a=1; b=2`, `Cookie: a=1; b=2`)
	f(`a=1; b={"k":"v"}; c=2`, `Cookie: a=1; b={"k":"v"}; c=2`)
	f(`a="q; c=2`, `Cookie: a="q; c=2`)
	f(`s="1"`, `Cookie: s="1"`)
	f(`=v`, `Cookie: =v`)
	f(`a=1; b=2`, `Cookie: a=1`, `cookie: b=2`)
	f(``, `X-Other: 1`)
}

// Some servers treat _ like -. They must not find a second Content-Length or a second identity.
func TestFramingHeadersWithUnderscoreAreDropped(t *testing.T) {
	t.Parallel()
	f := func(name string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			if head := sent(t, get("/", name+": 9")); strings.Contains(strings.ToLower(head), strings.ToLower(name)) {
				t.Errorf("the upstream got %q", head)
			}
		})
	}
	f("Content_Length")
	f("Transfer_Encoding")
}

// BenchmarkRewrite rewrites the request of a browser for the upstream.
func BenchmarkRewrite(b *testing.B) {
	const raw = "GET /api/1?a=b HTTP/1.1\r\nHost: a.example\r\nUser-Agent: Mozilla/5.0\r\nAccept: */*\r\n" +
		"Accept-Encoding: gzip, br\r\n" +
		"Accept-Language: en\r\nCookie: a=1; b=2\r\nAuthorization: Bearer x\r\nConnection: keep-alive\r\n\r\n"
	u := &Forwarder{}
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
		ex := &Exchange{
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
		u.rewriteRequest(ex, outbound)
	}
}
