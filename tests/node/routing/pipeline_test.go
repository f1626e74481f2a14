package routing

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestRequestIsForwarded(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	resp := n.Get("/open/a/b?q=1", "X-Request-ID", "my-id", "Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	if got := resp.Header.Get("X-Request-Id"); got != "my-id" {
		t.Errorf("the response has X-Request-Id %q, want the client's", got)
	}
	request := nodetest.Received(t, resp)
	header := http.Header(request.Headers)
	if request.URI != "/a/b?q=1" || header.Get("X-Request-Id") != "my-id" || header.Get("X-Forwarded-For") != "127.0.0.1" {
		t.Errorf("the upstream received %s with %v", request.URI, header)
	}
	if got := header.Get("Traceparent"); !strings.Contains(got, "0af7651916cd43dd8448eb211c80319c") {
		t.Errorf("the upstream received traceparent %q, want the client's trace", got)
	}
}

func TestProblemResponses(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BasicRoutes)
	good := "Bearer " + harness.Token(t, "alice")
	sign := func(secret, issuer string, age time.Duration) string {
		expiry := time.Now().Add(time.Hour - age).Unix()
		return "Bearer " + harness.SignToken(t, "HS256", secret, map[string]any{"iss": issuer, "sub": "alice", "exp": expiry})
	}
	f := func(status int, code, method, path string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(code, method, path), func(t *testing.T) {
			t.Helper()
			harness.Request(t, method, n.URL(path), "", headers...).CheckProblem(t, status, code)
		})
	}
	f(404, "no-route", "GET", "/nowhere")
	f(404, "no-route", "GET", "/openx")
	f(405, "method-not-allowed", "DELETE", "/open/x")
	f(405, "method-not-allowed", "POST", "/health")
	f(400, "bad-path", "GET", "/open/%2e%2e/users/x")
	f(400, "bad-path", "GET", "/open/x%2f..%2f..%2fusers/x")
	f(401, "token-missing", "GET", "/users/1")
	f(401, "token-missing", "GET", "/users/1", "Authorization", "Basic YTpi")
	f(401, "token-invalid", "GET", "/users/1", "Authorization", "Bearer x.y.z")
	f(401, "token-invalid", "GET", "/users/1", "Authorization", sign(harness.Secret, "api-gateway", 2*time.Hour))
	f(401, "token-invalid", "GET", "/users/1", "Authorization", sign(strings.Repeat("other", 9), "api-gateway", 0))
	f(401, "token-invalid", "GET", "/users/1", "Authorization", sign(harness.Secret, "another", 0))
	f(400, "ambiguous-credentials", "GET", "/users/1", "Authorization", good, "Authorization", "Bearer another")
	f(502, "upstream-failed", "GET", "/dead")
	if upstream.Count() != 0 {
		t.Errorf("%d rejected requests reached the upstream", upstream.Count())
	}
	if got := harness.Request(t, "DELETE", n.URL("/open/x"), "").Header.Get("Allow"); got != "GET, HEAD, POST" {
		t.Errorf("Allow is %q", got)
	}
	if got := n.Get("/users/1", "Authorization", "Bearer x").Header.Get("Www-Authenticate"); !strings.Contains(got, `error="invalid_token"`) {
		t.Errorf("WWW-Authenticate is %q", got)
	}
}

// The log says that a request was malformed, but does not quote it.
func TestMalformedRequestsAreNotQuotedInLogs(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	harness.RequestRaw(t, n.Addr, "GET /open/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer planted-token\r\nBad Header\r\n\r\n")
	harness.RequestRaw(t, n.Addr, "GET /open/x?key=planted-token HTTP/9\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "both requests are logged", func() bool { return n.Log.Count(`"error":"bad-request"`) == 2 })
	if strings.Contains(n.Log.String(), "planted-token") {
		t.Errorf("the log contains the token: %s", n.Log.String())
	}
}

// Browsers open connections before they need them.
func TestConnectionsWithoutRequestAreNotLogged(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes, "builtin: {metrics: admin}")
	waitForConns := func(want float64) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("%g connections are open", want), func() bool { return nodetest.OpenConns(t, n) == want })
	}
	conn, _ := nodetest.Dial(t, n, "")
	waitForConns(1)
	if err := conn.(*net.TCPConn).SetLinger(0); err != nil { // closing resets
		t.Fatal(err)
	}
	_ = conn.Close()
	waitForConns(0)
	n.Get("/open/x", "X-Request-ID", "the-only-one")
	nodetest.WaitForLog(t, n, "the-only-one")
	if got := n.Log.String(); strings.Contains(got, `"unmatched"`) {
		t.Errorf("the connection is logged: %s", got)
	}
}

func TestIdentityHeadersCannotBeForged(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	header := nodetest.Received(t, n.Get("/users/1", "Authorization", "Bearer "+harness.Token(t, "alice"), "X-User-ID", "mallory",
		"x_user_id", "mallory", "X-Tenant", "evil", "X-Forwarded-For", "6.6.6.6")).Headers
	if got := header["X-User-Id"]; len(got) != 1 || got[0] != "alice" {
		t.Errorf("the upstream received X-User-ID %q", got)
	}
	for name, values := range header {
		if text := fmt.Sprint(values); strings.Contains(text, "mallory") || strings.Contains(text, "evil") || strings.Contains(text, "6.6.6.6") {
			t.Errorf("the upstream received the client's %s: %s", name, text)
		}
	}
}

func TestUserLimitAndItsHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	bearer := "Bearer " + harness.Token(t, "alice")
	for i := range 3 {
		resp := n.Get("/users/1", "Authorization", bearer)
		if got := resp.Header.Get("X-Ratelimit-Remaining"); resp.Status != 200 || got != fmt.Sprint(2-i) {
			t.Errorf("request %d: status %d, remaining %q", i, resp.Status, got)
		}
	}
	resp := n.Get("/users/1", "Authorization", bearer)
	resp.CheckProblem(t, 429, "rate-limited")
	retry := resp.Header.Get("Retry-After") // in seconds, at most a day
	if len(retry) != len("86400") {
		t.Errorf("Retry-After is %q", retry)
	}
	for name, want := range map[string]string{
		"Ratelimit-Policy":  `"user-day";q=3;w=259200`,
		"Ratelimit":         `"user-day";r=0;t=` + retry,
		"X-Ratelimit-Limit": "3",
	} {
		if got := resp.Header.Get(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestFailedAuthUsesUpNoLimitOfUsers(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
global_rate_limit: {rate: 1, per: day, burst: 5, key_by: global}
routes: [{path: "/users/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {rate: 1, per: day, burst: 10, key_by: ip}}]
`, `trusted_proxies: ["127.0.0.1"]`)
	for i := range 20 {
		want := 401
		if i >= 10 {
			want = 429
		}
		if got := n.Get("/users/1", "X-Forwarded-For", "203.0.113.1").Status; got != want {
			t.Errorf("request %d without a token: status %d, want %d", i, got, want)
		}
	}
	if got := n.Get("/users/1", "X-Forwarded-For", "203.0.113.1", "Authorization", "Bearer "+harness.Token(t, "alice")).Status; got != 200 {
		t.Errorf("status %d for a user behind the same address, want 200: neither limit is charged", got)
	}
}

func TestGlobalLimitIsNotExposed(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, "global_rate_limit: {rate: 1, per: day, burst: 1, key_by: global}\n"+nodetest.BasicRoutes)
	first := n.Get("/open/x")
	second := n.Get("/open/x")
	if first.Status != 200 || second.Status != 429 {
		t.Fatalf("got status %d, then %d", first.Status, second.Status)
	}
	for name := range second.Header {
		if strings.Contains(strings.ToLower(name), "ratelimit") {
			t.Errorf("a 429 of the global limit has the header %s", name)
		}
	}
	if got := second.Header.Get("Retry-After"); len(got) != len("86400") {
		t.Errorf("Retry-After is %q", got)
	}
}

// allowOwnOrigin is an upstream with a CORS policy of its own.
func allowOwnOrigin(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Access-Control-Allow-Origin", "https://upstream.example")
	_, _ = io.WriteString(w, "hello")
}

func TestCORS(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `cors: {allow_origins: ["https://app.example"], allow_credentials: true}`+"\n"+nodetest.BasicRoutes)
	upstream.Handle(allowOwnOrigin)
	forwarded := 0
	f := func(method, path string, want map[string]string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path, headers), func(t *testing.T) {
			t.Helper()
			if path == "/open/x" {
				forwarded++
			}
			resp := harness.Request(t, method, n.URL(path), "", headers...)
			for name, value := range want {
				if got := strings.Join(resp.Header.Values(name), "|"); got != value {
					t.Errorf("%s %s: %s is %q, want %q", method, path, name, got, value)
				}
			}
		})
	}
	const own, foreign = "https://app.example", "https://evil.example"
	allowed := map[string]string{
		"Access-Control-Allow-Origin":      own,
		"Access-Control-Allow-Credentials": "true",
		"Vary":                             "Origin",
	}
	denied := map[string]string{
		"Access-Control-Allow-Origin":      "",
		"Access-Control-Allow-Credentials": "",
		"Vary":                             "Origin",
	}
	f("GET", "/open/x", allowed, "Origin", own)
	f("GET", "/users/x", allowed, "Origin", own) // on a 401 too
	f("GET", "/dead", allowed, "Origin", own)    // and on a 502
	f("GET", "/open/x", denied, "Origin", foreign)
	f("GET", "/open/x", denied)
	f("OPTIONS", "/users/x", map[string]string{"Access-Control-Allow-Origin": own, "Access-Control-Max-Age": "600"},
		"Origin", own, "Access-Control-Request-Method", "PUT")
	denied["Vary"] = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers"
	f("OPTIONS", "/users/x", denied, "Origin", foreign, "Access-Control-Request-Method", "PUT")
	if got := upstream.Count(); got != forwarded {
		t.Errorf("the upstream received %d requests, want %d: the gateway responds to preflights", got, forwarded)
	}
}

func TestBuiltinEndpoints(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes, "builtin: {}")
	n.Get("/open/x")
	testutil.Eventually(t, "the request is counted and no longer in flight", func() bool {
		metrics := n.Metrics()
		return metrics.Sum("http_requests_total", `method="GET"`, `route="/open/*"`, `status="2xx"`) == 1 && metrics.Sum("http_requests_in_flight") == 1
	})
	f := func(path, contentType, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).Get(path)
			if resp.Status != 200 || !strings.HasPrefix(resp.Header.Get("Content-Type"), contentType) || !strings.Contains(resp.Body, want) {
				t.Errorf("%s: %d %s %.200s, want %q", path, resp.Status, resp.Header.Get("Content-Type"), resp.Body, want)
			}
		})
	}
	f("/health", "application/json", `"ok"`)
	f("/ready", "application/json", `"ready"`)
	f("/metrics", "text/plain", `http_request_duration_seconds_bucket{route="/open/*",le="0.005"}`)
	f("/openapi.json", "application/json", `"/users/{path}"`)
	f("/docs", "text/html", "swagger-ui")
	f("/docs/", "text/html", "swagger-ui")
	f("/docs/swagger-ui-bundle.js", "text/javascript", "")
}

// People in a browser see a page. Programs get the problem document.
func TestErrorPages(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	resp := n.Get("/nowhere", "Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8")
	if resp.Status != 404 || !strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html") || !strings.Contains(resp.Body, resp.Header.Get("X-Request-Id")) {
		t.Errorf("got %d %v and %s, want a page with the request ID", resp.Status, resp.Header, resp.Body)
	}
	n.Get("/nowhere", "Accept", "application/json, */*").CheckProblem(t, 404, "no-route")
}

// An application can take over the paths of built-in endpoints.
func TestApplicationsKeepTheirPaths(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/docs/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/*", upstream: "${UPSTREAM}", hosts: [shop.example], auth_required: false}
  - {path: "/ready", upstream: "${UPSTREAM}", hosts: [exact.example], auth_required: false}
`, "builtin: {openapi: off}")
	f := func(host, path string, isApplication bool) {
		t.Helper()
		t.Run(testutil.CaseName(host, path, isApplication), func(t *testing.T) {
			t.Helper()
			resp := harness.RequestRaw(t, n.Addr, "GET "+path+" HTTP/1.1\r\nHost: "+host+"\r\n\r\n")
			if got := strings.HasPrefix(resp.Body, `{"name":"upstream"`); resp.Status != 200 || got != isApplication {
				t.Errorf("%s%s: got %d from the application: %v, want %v", host, path, resp.Status, got, isApplication)
			}
		})
	}
	f("127.0.0.1", "/health", false)
	f("127.0.0.1", "/metrics", false)
	f("127.0.0.1", "/ready", false)
	f("127.0.0.1", "/docs", true)
	f("127.0.0.1", "/docs/swagger-ui.css", true)
	f("127.0.0.1", "/openapi.json", true)
	for _, path := range []string{"/health", "/metrics", "/docs", "/openapi.json"} {
		f("shop.example", path, true)
	}
	f("shop.example", "/ready", false) // load balancers ask for it with any host
	f("exact.example", "/ready", true)
}

// Fiber responds to its own flash cookie unless the gateway prevents it.
func TestFlashCookieIsIgnored(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	if got := n.Get("/health", "Cookie", "fiber_flash=90").Header.Get("Set-Cookie"); got != "" {
		t.Errorf("Set-Cookie is %q", got)
	}
}

// An upstream cannot set the headers that the gateway sets itself. It can set them where the gateway
// does not.
func TestUpstreamCannotSetGatewayHeaders(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.BasicRoutes)
	names := []string{"X-Request-Id", "Ratelimit", "Ratelimit-Policy", "X-Ratelimit-Limit", "X-Ratelimit-Remaining", "X-Ratelimit-Reset"}
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		for _, name := range names {
			w.Header()[name] = []string{"one", "two", "three"}
		}
	})
	limited := n.Get("/users/1", "Authorization", "Bearer "+harness.Token(t, "alice")).Header
	for _, name := range names {
		if got := limited[name]; len(got) != 1 || got[0] == "one" {
			t.Errorf("%s is %q, want only the gateway's", name, got)
		}
	}
	if got := n.Get("/open/x").Header["Ratelimit"]; len(got) != 3 {
		t.Errorf("without a rate limit RateLimit is %q, want the upstream's", got)
	}
}
