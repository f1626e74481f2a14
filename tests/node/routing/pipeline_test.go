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

func TestRequestIsForwardedWithItsIDAndTrace(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes)
	const trace = "0af7651916cd43dd8448eb211c80319c"

	resp := node.Get("/open/a/b?q=1", "X-Request-ID", "my-id", "Traceparent", "00-"+trace+"-b7ad6b7169203331-01")

	nodetest.CheckHeaders(t, "the response", resp.Header, headerValues{"X-Request-ID": "my-id"})
	checkReceived(t, resp, headerValues{"X-Request-ID": "my-id", "X-Forwarded-For": "127.0.0.1"})
	received := nodetest.Received(t, resp)
	if want := "/a/b?q=1"; received.URI != want { // the route strips /open
		t.Errorf("the upstream received %s, want %s", received.URI, want)
	}
	if got := http.Header(received.Headers).Get("Traceparent"); !strings.Contains(got, trace) {
		t.Errorf("the upstream received traceparent %q, want the client's trace", got)
	}
}

// Each rejection is a problem document with its own code, and does not reach the upstream. Of the routes, /open/*
// allows GET and POST, /users/* needs a token, and the upstream of /dead is down.
func TestProblemResponses(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BasicRoutes)
	getAs := func(authorization string) harness.Response {
		return node.Get("/users/1", "Authorization", authorization)
	}

	node.Get("/nowhere").CheckProblem(t, 404, "no-route")
	node.Get("/openx").CheckProblem(t, 404, "no-route")
	node.Get("/open/%2e%2e/users/x").CheckProblem(t, 400, "bad-path")
	node.Get("/open/x%2f..%2f..%2fusers/x").CheckProblem(t, 400, "bad-path")
	node.Get("/dead").CheckProblem(t, 502, "upstream-failed")

	harness.Request(t, "POST", node.URL("/health"), "").CheckProblem(t, 405, "method-not-allowed")
	resp := harness.Request(t, "DELETE", node.URL("/open/x"), "")
	resp.CheckProblem(t, 405, "method-not-allowed")
	nodetest.CheckHeaders(t, "the 405", resp.Header, headerValues{"Allow": "GET, HEAD, POST"})

	node.Get("/users/1").CheckProblem(t, 401, "token-missing")
	getAs("Basic YTpi").CheckProblem(t, 401, "token-missing") // not a bearer token
	twoTokens := []string{"Authorization", "Bearer " + harness.Token(t, "alice"), "Authorization", "Bearer another"}
	node.Get("/users/1", twoTokens...).CheckProblem(t, 400, "ambiguous-credentials")

	expired := nodetest.TokenWith(t, map[string]any{"exp": time.Now().Add(-time.Hour).Unix()})
	ofOtherIssuer := nodetest.TokenWith(t, map[string]any{"iss": "another"})
	validClaims := map[string]any{"iss": "api-gateway", "sub": "alice", "exp": time.Now().Add(time.Hour).Unix()}
	withOtherSecret := "Bearer " + harness.SignToken(t, "HS256", strings.Repeat("other", 9), validClaims)
	getAs("Bearer x.y.z").CheckProblem(t, 401, "token-invalid")
	getAs(expired).CheckProblem(t, 401, "token-invalid")
	getAs(ofOtherIssuer).CheckProblem(t, 401, "token-invalid")
	getAs(withOtherSecret).CheckProblem(t, 401, "token-invalid")
	if got := getAs("Bearer x").Header.Get("Www-Authenticate"); !strings.Contains(got, `error="invalid_token"`) {
		t.Errorf("WWW-Authenticate is %q, want the error invalid_token", got)
	}

	if got := upstream.Count(); got != 0 {
		t.Errorf("%d rejected requests reached the upstream", got)
	}
}

// The log says that a request was malformed, but does not quote it.
func TestMalformedRequestsAreNotQuotedInLogs(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes)

	harness.RequestRaw(t, node.Addr,
		"GET /open/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer planted-token\r\nBad Header\r\n\r\n")
	harness.RequestRaw(t, node.Addr, "GET /open/x?key=planted-token HTTP/9\r\nHost: a\r\n\r\n")

	testutil.Eventually(t, "both requests are logged", func() bool {
		return node.Log.Count(`"error":"bad-request"`) == 2
	})
	if strings.Contains(node.Log.String(), "planted-token") {
		t.Errorf("the log contains the token: %s", node.Log.String())
	}
}

// Browsers open connections before they need them.
func TestConnectionsWithoutRequestAreNotLogged(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes, "builtin: {metrics: admin}")
	waitForConns := func(want float64) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("%g connections are open", want), func() bool {
			return nodetest.OpenConns(t, node) == want
		})
	}

	conn, _ := nodetest.Dial(t, node, "")
	waitForConns(1)
	if err := conn.(*net.TCPConn).SetLinger(0); err != nil { // closing resets
		t.Fatal(err)
	}
	_ = conn.Close()
	waitForConns(0)

	// Once a later request is in the log, a line for the connection would be there too.
	node.Get("/open/x", "X-Request-ID", "the-only-one")
	nodetest.WaitForLog(t, node, "the-only-one")
	// Such a line would have the route "unmatched".
	if got := node.Log.String(); strings.Contains(got, `"unmatched"`) {
		t.Errorf("the connection is logged: %s", got)
	}
}

// nodetest.ConfigFile forwards the claims sub and tenant as X-User-ID and X-Tenant. Alice's token has no tenant.
func TestIdentityHeadersCannotBeForged(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes)

	resp := node.Get("/users/1", "Authorization", "Bearer "+harness.Token(t, "alice"),
		"X-User-ID", "mallory", "x_user_id", "mallory", "X-Tenant", "evil", "X-Forwarded-For", "6.6.6.6")

	checkReceived(t, resp, headerValues{"X-User-ID": "alice"})
	received := fmt.Sprint(nodetest.Received(t, resp).Headers)
	for _, forged := range []string{"mallory", "evil", "6.6.6.6"} {
		if strings.Contains(received, forged) {
			t.Errorf("the upstream received the client's %q: %s", forged, received)
		}
	}
}

func TestHeadersDescribeTheLimitOfAUser(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/users/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {rate: 1, per: day, burst: 3, key_by: user}
`)
	bearer := "Bearer " + harness.Token(t, "alice")

	for _, remaining := range []string{"2", "1", "0"} {
		resp := node.Get("/users/1", "Authorization", bearer)
		resp.CheckStatus(t, "within the burst", 200)
		nodetest.CheckHeaders(t, "within the burst", resp.Header, headerValues{"X-RateLimit-Remaining": remaining})
	}

	resp := node.Get("/users/1", "Authorization", bearer)
	resp.CheckProblem(t, 429, "rate-limited")
	retryAfter := resp.Header.Get("Retry-After")
	// The next token comes in a day, less the time since the first request. So only the digits are counted.
	if len(retryAfter) != len("86400") {
		t.Errorf("Retry-After is %q, want about a day in seconds", retryAfter)
	}
	nodetest.CheckHeaders(t, "the 429", resp.Header, headerValues{
		"RateLimit-Policy":  `"user-day";q=3;w=259200`, // the burst refills in three days
		"RateLimit":         `"user-day";r=0;t=` + retryAfter + ";a=0;w=" + retryAfter,
		"X-RateLimit-Limit": "3",
	})
}

// Requests without a token are limited at the route's rate, but in a bucket of their own. Otherwise a stranger could
// lock out the users behind the same address, or everybody.
func TestFailedAuthUsesUpNoLimitOfUsers(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
global_rate_limit: {rate: 1, per: day, burst: 5, key_by: global}
routes:
  - path: "/users/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {rate: 1, per: day, burst: 10, key_by: ip}
`, `trusted_proxies: ["127.0.0.1"]`)
	const address = "203.0.113.1"

	for range 10 {
		node.Get("/users/1", "X-Forwarded-For", address).CheckStatus(t, "no token, within the burst", 401)
	}
	for range 10 {
		node.Get("/users/1", "X-Forwarded-For", address).CheckStatus(t, "no token, above the burst", 429)
	}

	// Those requests would have emptied both the address's burst of 10 and the global one of 5.
	resp := node.Get("/users/1", "X-Forwarded-For", address, "Authorization", "Bearer "+harness.Token(t, "alice"))
	resp.CheckStatus(t, "a user behind the same address", 200)
}

// The headers of a bucket that all clients share would show a stranger how busy the gateway is.
func TestGlobalLimitIsNotExposed(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
global_rate_limit: {rate: 1, per: day, burst: 1, key_by: global}
routes: [{path: "/open/*", upstream: "${UPSTREAM}"}]
`)

	first := node.Get("/open/x")
	second := node.Get("/open/x")

	if first.Status != 200 || second.Status != 429 {
		t.Fatalf("got status %d, then %d, want 200 and 429", first.Status, second.Status)
	}
	for name := range second.Header {
		if strings.Contains(strings.ToLower(name), "ratelimit") {
			t.Errorf("a 429 of the global limit has the header %s", name)
		}
	}
	// The next token comes in a day, less the time since the first request. So only the digits are counted.
	if got := second.Header.Get("Retry-After"); len(got) != len("86400") {
		t.Errorf("Retry-After is %q, want about a day in seconds", got)
	}
}

// allowOwnOrigin is an upstream with a CORS policy of its own.
func allowOwnOrigin(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Access-Control-Allow-Origin", "https://upstream.example")
	_, _ = io.WriteString(w, "hello")
}

// The gateway's CORS policy replaces the upstream's, and also covers the gateway's own errors.
func TestCORSAllowsOnlyTheListedOrigin(t *testing.T) {
	t.Parallel()
	const cors = `cors: {allow_origins: ["https://app.example"], allow_credentials: true}`
	node, upstream := nodetest.Start(t, cors+nodetest.BasicRoutes)
	upstream.Handle(allowOwnOrigin)
	const own, foreign = "https://app.example", "https://evil.example"

	allowed := headerValues{
		"Access-Control-Allow-Origin":      own,
		"Access-Control-Allow-Credentials": "true",
		"Vary":                             "Origin",
	}
	nodetest.CheckHeaders(t, "a 200", node.Get("/open/x", "Origin", own).Header, allowed)
	nodetest.CheckHeaders(t, "a 401", node.Get("/users/x", "Origin", own).Header, allowed)
	nodetest.CheckHeaders(t, "a 502", node.Get("/dead", "Origin", own).Header, allowed)

	denied := headerValues{"Access-Control-Allow-Origin": "", "Access-Control-Allow-Credentials": "", "Vary": "Origin"}
	nodetest.CheckHeaders(t, "another origin", node.Get("/open/x", "Origin", foreign).Header, denied)
	nodetest.CheckHeaders(t, "no origin", node.Get("/open/x").Header, denied)

	// The gateway responds to preflights itself.
	preflight := func(origin string) http.Header {
		return harness.Request(t, "OPTIONS", node.URL("/users/x"), "",
			"Origin", origin, "Access-Control-Request-Method", "PUT").Header
	}
	nodetest.CheckHeaders(t, "a preflight", preflight(own), headerValues{
		"Access-Control-Allow-Origin": own,
		"Access-Control-Max-Age":      "600", // the default
	})
	nodetest.CheckHeaders(t, "a preflight of another origin", preflight(foreign), headerValues{
		"Access-Control-Allow-Origin":      "",
		"Access-Control-Allow-Credentials": "",
		"Vary":                             "Origin, Access-Control-Request-Method, Access-Control-Request-Headers",
	})
	if got := upstream.Count(); got != 3 {
		t.Errorf("the upstream received %d requests, want the 3 for /open/x", got)
	}
}

// "builtin: {}" restores the default, which nodetest.Start would change for /metrics.
func TestBuiltinEndpointsAreOnTheDataPortByDefault(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes, "builtin: {}")
	node.Get("/open/x") // creates the series that /metrics must show
	testutil.Eventually(t, "the request is counted and no longer in flight", func() bool {
		metrics := node.Metrics()
		counted := metrics.Sum("http_requests_total", `method="GET"`, `route="/open/*"`, `status="2xx"`)
		return counted == 1 && metrics.Sum("http_requests_in_flight") == 1 // the request for the metrics
	})

	f := func(path, contentType, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := node.For(t).Get(path)

			resp.CheckStatus(t, path, 200)
			if got := resp.Header.Get("Content-Type"); !strings.HasPrefix(got, contentType) {
				t.Errorf("got Content-Type %s, want %s", got, contentType)
			}
			if !strings.Contains(resp.Body, want) {
				t.Errorf("got the body %.200s, want %q in it", resp.Body, want)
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
	node, _ := nodetest.Start(t, nodetest.BasicRoutes)

	resp := node.Get("/nowhere", "Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8")
	resp.CheckStatus(t, "a browser", 404)
	isPage := strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")
	if !isPage || !strings.Contains(resp.Body, resp.Header.Get("X-Request-Id")) {
		t.Errorf("got %d %v and %s, want a page with the request ID", resp.Status, resp.Header, resp.Body)
	}

	node.Get("/nowhere", "Accept", "application/json, */*").CheckProblem(t, 404, "no-route")
}

// An application can take over the paths of built-in endpoints.
func TestApplicationsKeepTheirPaths(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/docs/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/*", upstream: "${UPSTREAM}", hosts: [shop.example], auth_required: false}
  - {path: "/ready", upstream: "${UPSTREAM}", hosts: [exact.example], auth_required: false}
`, "builtin: {openapi: off}")

	const gateway, application = "the gateway", "the application"
	f := func(host, path, want string) {
		t.Helper()
		resp := harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\nHost: "+host+"\r\n\r\n")

		got := gateway
		if strings.HasPrefix(resp.Body, `{"name":"upstream"`) {
			got = application
		}
		if resp.Status != 200 || got != want {
			t.Errorf("%s%s: got %d from %s, want 200 from %s", host, path, resp.Status, got, want)
		}
	}

	// A catch-all route does not take them.
	f("127.0.0.1", "/health", gateway)
	f("127.0.0.1", "/metrics", gateway)
	f("127.0.0.1", "/ready", gateway)

	// A route that names the path does, and so does switching the endpoint off.
	f("127.0.0.1", "/docs", application)
	f("127.0.0.1", "/docs/swagger-ui.css", application)
	f("127.0.0.1", "/openapi.json", application)

	// A catch-all route for one host takes all but /ready, for which load balancers ask with any host.
	for _, path := range []string{"/health", "/metrics", "/docs", "/openapi.json"} {
		f("shop.example", path, application)
	}
	f("shop.example", "/ready", gateway)
	f("exact.example", "/ready", application)
}

// An upstream cannot set the headers that the gateway sets itself. It can set them where the gateway does not. Of the
// routes, /users/* has a rate limit, and /open/* has none.
func TestUpstreamCannotSetGatewayHeaders(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.BasicRoutes)
	names := []string{
		"X-Request-Id", "Ratelimit", "Ratelimit-Policy",
		"X-Ratelimit-Limit", "X-Ratelimit-Remaining", "X-Ratelimit-Reset",
	}
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		for _, name := range names {
			w.Header()[name] = []string{"one", "two", "three"}
		}
	})

	limited := node.Get("/users/1", "Authorization", "Bearer "+harness.Token(t, "alice")).Header
	for _, name := range names {
		if got := limited[name]; len(got) != 1 || got[0] == "one" {
			t.Errorf("%s is %q, want only the gateway's", name, got)
		}
	}

	if got := node.Get("/open/x").Header["Ratelimit"]; len(got) != 3 {
		t.Errorf("without a rate limit RateLimit is %q, want the upstream's", got)
	}
}
