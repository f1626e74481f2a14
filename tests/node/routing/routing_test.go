package routing

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestHostsHaveTheirOwnRoutesAndLimits(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/x", upstream: "${UPSTREAM}", hosts: ["a.example"], rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
  - {path: "/x", upstream: "${UPSTREAM}", hosts: ["*.b.example"], rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
`)
	expect := func(host string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, n.Addr, "GET /x HTTP/1.1\r\nHost: "+host+"\r\n\r\n").Status; got != want {
			t.Errorf("%s: status %d, want %d", host, got, want)
		}
	}
	expect("a.example", 200)
	expect("A.example:8080", 429)
	expect("x.b.example", 200)
	expect("y.b.example", 429)
	expect("b.example", 404)
	if n.Metrics().Sum("http_requests_total", `route="a.example/x"`) == 0 {
		t.Error("/metrics does not name the host of a route")
	}
}

// oneRoute returns a route with further keys.
func oneRoute(keys ...string) string {
	return `routes: [{path: "/x/:id/*", upstream: "${UPSTREAM}", ` + strings.Join(keys, ", ") + "}]"
}

func TestRewrite(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, oneRoute(`rewrite: "/v2/:id/of/*"`))
	if got := nodetest.Received(t, n.Get("/x/7/a%20b/?q=%2F")).URI; got != "/v2/7/of/a%20b/?q=%2F" {
		t.Errorf("the upstream received %s", got)
	}
}

// Upstreams and login services may redirect to their own address. Clients can only reach the gateway's address.
func TestRedirects(t *testing.T) {
	t.Parallel()
	redirect := func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://"+r.Host+"/v2/login", http.StatusFound)
	}
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/shop/*", rewrite: "/v2/*", upstream: "${UPSTREAM}"}
  - {path: "/private", upstream: "${UPSTREAM}", forward_auth: {url: "`+nodetest.StartAuthService(t, redirect)+`/check", timeout_ms: 60000}}
`, "trusted_proxies: [127.0.0.1]")
	upstream.Handle(redirect)
	f := func(path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).Get(path, "X-Forwarded-Proto", "https", "X-Forwarded-Host", "public.example", "X-Forwarded-Prefix", "/eu")
			if got := resp.Header.Get("Location"); resp.Status != http.StatusFound || got != want {
				t.Errorf("%s: got status %d and %q, want 302 and %q", path, resp.Status, got, want)
			}
		})
	}
	f("/shop/basket", "/eu/shop/login")
	f("/private", "/eu/v2/login")
}

func TestPreserveHost(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, oneRoute(`preserve_host: true`))
	if got := nodetest.Received(t, harness.RequestRaw(t, n.Addr, "GET /x/1 HTTP/1.1\r\nHost: Shop.example:81\r\n\r\n")).Host; got != "Shop.example:81" {
		t.Errorf("the upstream received the host %s", got)
	}
}

// Header rules are applied last, and also to the gateway's own responses.
func TestHeaderRules(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, oneRoute(
		`request_headers: {set: {X-Tenant: blue}, remove: [Accept-Encoding]}`,
		`response_headers: {set: {Strict-Transport-Security: "max-age=1", Content-Type: changed}, add: {Vary: Cookie}, remove: [X-Request-ID]}`,
		`rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}`))
	expect := func(status int) harness.Response {
		t.Helper()
		resp := n.Get("/x/1", "X-Tenant", "red", "Accept-Encoding", "br")
		if resp.Status != status {
			t.Errorf("status %d, want %d", resp.Status, status)
		}
		for name, want := range map[string]string{
			"Strict-Transport-Security": "max-age=1",
			"Content-Type":              "changed",
			"Vary":                      "Cookie",
			"X-Request-Id":              "",
		} {
			if got := resp.Header.Get(name); got != want {
				t.Errorf("%d: %s is %q, want %q", status, name, got, want)
			}
		}
		return resp
	}
	header := http.Header(nodetest.Received(t, expect(200)).Headers)
	expect(429)
	if header.Get("X-Tenant") != "blue" || len(header.Values("X-Tenant")) != 1 || header.Get("Accept-Encoding") != "" {
		t.Errorf("the upstream received %v", header)
	}
	if got := n.Get("/health").Header.Get("Strict-Transport-Security"); got != "" {
		t.Errorf("a built-in endpoint has the header of a route: %q", got)
	}
}

// Behind a trusted proxy, the address is that of the client.
func TestAllowAndDeny(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/1", upstream: "${UPSTREAM}", allow: ["127.0.0.0/8"]}
  - {path: "/2", upstream: "${UPSTREAM}", allow: ["10.0.0.0/8", "::1"]}
  - {path: "/3", upstream: "${UPSTREAM}", deny: ["127.0.0.1"]}
  - {path: "/4", upstream: "${UPSTREAM}", deny: ["127.0.0.2"]}
  - {path: "/5", upstream: "${UPSTREAM}", allow: ["127.0.0.0/8"], deny: ["127.0.0.1/32"]}
`)
	allowed := 0
	for path, want := range map[string]int{"/1": 200, "/2": 403, "/3": 403, "/4": 200, "/5": 403} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			if want == 200 {
				allowed++
			}
			if got := n.For(t).Get(path).Status; got != want {
				t.Errorf("%s: status %d, want %d", path, got, want)
			}
		})
	}
	n.Get("/3", "X-Forwarded-For", "10.0.0.1").CheckProblem(t, 403, "address-denied")
	if got := upstream.Count(); got != allowed {
		t.Errorf("the upstream received %d requests, want %d", got, allowed)
	}

	n, _ = nodetest.Start(t, `routes: [{path: "/x", upstream: "${UPSTREAM}", deny: ["203.0.113.0/24"]}]`, `trusted_proxies: ["127.0.0.1"]`)
	for client, want := range map[string]int{"203.0.113.9": 403, "198.51.100.9": 200} {
		t.Run(client, func(t *testing.T) {
			if got := n.For(t).Get("/x", "X-Forwarded-For", client).Status; got != want {
				t.Errorf("%s behind a proxy: status %d, want %d", client, got, want)
			}
		})
	}
}

func TestCORSPerRoute(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
cors: {allow_origins: ["https://app.example"]}
routes:
  - {path: "/own", upstream: "${UPSTREAM}", methods: [GET], cors: {allow_origins: ["*"], allow_methods: [GET]}}
  - {path: "/own", upstream: "${UPSTREAM}", methods: [PUT], cors: {allow_origins: ["https://admin.example"], max_age_s: 5}}
  - {path: "/off", upstream: "${UPSTREAM}", cors: off}
  - {path: "/shared", upstream: "${UPSTREAM}"}
`)
	upstream.Handle(allowOwnOrigin)
	f := func(method, path, origin, preflight, want, maxAge string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path, origin, preflight), func(t *testing.T) {
			t.Helper()
			headers := []string{"Origin", origin}
			if preflight != "" {
				headers = append(headers, "Access-Control-Request-Method", preflight)
			}
			header := harness.Request(t, method, n.URL(path), "", headers...).Header
			if got, age := header.Get("Access-Control-Allow-Origin"), header.Get("Access-Control-Max-Age"); got != want || age != maxAge {
				t.Errorf("%s %s from %s: allowed %q for %q, want %q for %q", method, path, origin, got, age, want, maxAge)
			}
		})
	}
	const app, admin = "https://app.example", "https://admin.example"
	f("GET", "/own", app, "", "*", "")
	f("OPTIONS", "/own", app, "GET", "*", "600")
	f("OPTIONS", "/own", app, "PUT", "", "")
	f("OPTIONS", "/own", admin, "PUT", admin, "5")
	f("PUT", "/own", admin, "", admin, "")
	f("GET", "/shared", app, "", app, "")
	f("OPTIONS", "/shared", app, "GET", app, "600")
	f("GET", "/nowhere", app, "", app, "")
	f("GET", "/off", app, "", "https://upstream.example", "") // the upstream's own header is forwarded
}

// A request that declares its length is rejected before it is charged.
func TestBodyLimitOfARoute(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, oneRoute(`max_body_bytes: 10`, `rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}`))
	expect := func(body string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, n.Addr, "POST /x/1 HTTP/1.1\r\nHost: a\r\n"+body).Status; got != want {
			t.Errorf("%q: status %d, want %d", body, got, want)
		}
	}
	expect("Content-Length: 11\r\n\r\n12345678901", 413)
	expect("Transfer-Encoding: chunked\r\n\r\nb\r\n12345678901\r\n0\r\n\r\n", 413)
	expect("Content-Length: 10\r\n\r\n1234567890", 200)
	expect("Content-Length: 10\r\n\r\n1234567890", 429)
}

// A route with headers replaces the same route for requests that have them.
func TestRoutesWithHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/a/*", respond: {body: all}}
  - {path: "/a/*", headers: {X-Beta: "1", X-Team: "*"}, respond: {body: beta of a team}}
  - {path: "/a/*", headers: {X-Beta: "1"}, respond: {body: beta}}
  - {path: "/b", methods: [GET], respond: {body: b}}
`)
	f := func(want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(headers), func(t *testing.T) {
			t.Helper()
			if got := n.For(t).Get("/a/1", headers...); got.Body != want {
				t.Errorf("%q: got %d %q, want %q", headers, got.Status, got.Body, want)
			}
		})
	}
	f("all")
	f("all", "X-Beta", "2")
	f("all", "X-Team", "blue")
	f("beta", "X-Beta", "1")
	f("beta", "X-Beta", "2", "X-Beta", "1")
	f("beta of a team", "X-Beta", "1", "x-team", "blue")
}

// WebDAV, Subversion and GitLab need these requests. They arrive as the client has sent them.
func TestUnusualMethodsAndPathsAreForwarded(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/calendar/*", upstream: "${UPSTREAM}", methods: [REPORT], auth_required: false}
`)
	f := func(method, path string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path), func(t *testing.T) {
			t.Helper()
			got := nodetest.Received(t, harness.RequestRaw(t, n.Addr, method+" "+path+" HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody"))
			if got.Method != method || got.URI != path || got.Body != "body" {
				t.Errorf("%s %s: the upstream received %s %s with %q", method, path, got.Method, got.URI, got.Body)
			}
		})
	}
	for _, method := range []string{"PROPFIND", "MKCOL", "MOVE", "LOCK", "M-SEARCH", "VERSION-CONTROL", "X!Y"} {
		f(method, "/files/a")
	}
	f("REPORT", "/calendar/1")
	f("GET", "/projects/group%2Fproject/files//a%5Cb%09c/./d")
	harness.Request(t, "MKCOL", n.URL("/files/a"), "")
	if metrics := n.MetricsPage().Body; !strings.Contains(metrics, `method="OTHER"`) || strings.Contains(metrics, "MKCOL") {
		t.Error("the metrics do not count the unknown methods as one")
	}
}

// A client must not bypass access rules by sending a header that selects another route.
func TestRoutesWithHeadersAreProtected(t *testing.T) {
	t.Parallel()
	denying := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/allow", upstream: "${UPSTREAM}", allow: ["10.0.0.0/8"]}
  - {path: "/allow", headers: {X-Beta: "*"}, upstream: "${UPSTREAM}"}
  - {path: "/deny", upstream: "${UPSTREAM}", deny: ["127.0.0.0/8"]}
  - {path: "/deny", headers: {X-Beta: "*"}, upstream: "${UPSTREAM}"}
  - {path: "/require", upstream: "${UPSTREAM}", auth_required: true, require: {scope: admin}}
  - {path: "/require", headers: {X-Beta: "*"}, upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/issuers", upstream: "${UPSTREAM}", auth_required: true, issuers: [api_keys]}
  - {path: "/issuers", headers: {X-Beta: "*"}, upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/service", upstream: "${UPSTREAM}", forward_auth: {url: "`+denying+`", timeout_ms: 60000}}
  - {path: "/service", headers: {X-Beta: "*"}, upstream: "${UPSTREAM}"}
`)
	for _, path := range []string{"/allow", "/deny", "/require", "/issuers", "/service"} {
		if got := n.Get(path, "X-Beta", "1", "Authorization", "Bearer "+harness.Token(t, "alice")).Status; got != http.StatusForbidden {
			t.Errorf("%s: got status %d, want 403", path, got)
		}
	}
	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d requests", got)
	}
}
