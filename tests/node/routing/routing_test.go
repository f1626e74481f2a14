package routing

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestHostsHaveTheirOwnRoutesAndLimits(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/x", upstream: "${UPSTREAM}", hosts: ["a.example"], rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
  - {path: "/x", upstream: "${UPSTREAM}", hosts: ["*.b.example"], rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}}
`)
	expect := func(host string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, node.Addr, "GET /x HTTP/1.1\r\nHost: "+host+"\r\n\r\n").Status; got != want {
			t.Errorf("%s: status %d, want %d", host, got, want)
		}
	}

	// Each route admits one request, for all its hosts together. The case and the port do not matter.
	// A wildcard does not match the bare domain.
	expect("a.example", 200)
	expect("A.example:8080", 429)
	expect("x.b.example", 200)
	expect("y.b.example", 429)
	expect("b.example", 404)

	// Both routes have the same path, so the label needs the host.
	if node.Metrics().Sum("http_requests_total", `route="a.example/x"`) == 0 {
		t.Error("/metrics does not name the host of a route")
	}
}

func TestRewrite(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/x/:id/*", upstream: "${UPSTREAM}", rewrite: "/v2/:id/of/*"}]`)

	resp := node.Get("/x/7/a%20b/?q=%2F")

	if got, want := nodetest.Received(t, resp).URI, "/v2/7/of/a%20b/?q=%2F"; got != want {
		t.Errorf("the upstream received %s, want %s", got, want)
	}
}

// Upstreams and login services may redirect to their own address. Clients can only reach the gateway's address.
func TestRedirects(t *testing.T) {
	t.Parallel()
	redirect := func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://"+r.Host+"/v2/login", http.StatusFound)
	}
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/shop/*", rewrite: "/v2/*", upstream: "${UPSTREAM}"}
  - path: /private
    upstream: "${UPSTREAM}"
    forward_auth: {url: "`+nodetest.StartAuthService(t, redirect)+`/check", timeout_ms: 60000}
`, "trusted_proxies: [127.0.0.1]")
	upstream.Handle(redirect)

	f := func(path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := node.For(t).Get(path,
				"X-Forwarded-Proto", "https", "X-Forwarded-Host", "public.example", "X-Forwarded-Prefix", "/eu")
			if got := resp.Header.Get("Location"); resp.Status != http.StatusFound || got != want {
				t.Errorf("%s: got status %d and %q, want 302 and %q", path, resp.Status, got, want)
			}
		})
	}

	// The location loses its host, and gets the proxy's prefix. A route's rewrite is reversed.
	f("/shop/basket", "/eu/shop/login")
	f("/private", "/eu/v2/login")
}

func TestPreserveHost(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/x/:id/*", upstream: "${UPSTREAM}", preserve_host: true}]`)

	resp := harness.RequestRaw(t, node.Addr, "GET /x/1 HTTP/1.1\r\nHost: Shop.example:81\r\n\r\n")

	if got, want := nodetest.Received(t, resp).Host, "Shop.example:81"; got != want {
		t.Errorf("the upstream received the host %s, want %s", got, want)
	}
}

func TestHeaderRulesApplyLastAndAlsoToErrors(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/x/:id/*"
    upstream: "${UPSTREAM}"
    request_headers: {set: {X-Tenant: blue}, remove: [Accept-Encoding]}
    response_headers:
      set: {Strict-Transport-Security: "max-age=1", Content-Type: changed}
      add: {Vary: Cookie}
      remove: [X-Request-ID]
    rate_limit: {rate: 1, per: day, burst: 1, key_by: ip}
`)
	// The rules also win over the headers that the upstream and the gateway set, such as X-Request-ID.
	want := headerValues{
		"Strict-Transport-Security": "max-age=1",
		"Content-Type":              "changed",
		"Vary":                      "Cookie",
		"X-Request-ID":              "",
	}

	resp := node.Get("/x/1", "X-Tenant", "red", "Accept-Encoding", "br")
	checkReceived(t, resp, headerValues{"X-Tenant": "blue", "Accept-Encoding": ""})
	nodetest.CheckHeaders(t, "the upstream's response", resp.Header, want)

	resp = node.Get("/x/1", "X-Tenant", "red", "Accept-Encoding", "br")
	resp.CheckStatus(t, "the second request", 429)
	nodetest.CheckHeaders(t, "the gateway's own response", resp.Header, want)

	nodetest.CheckHeaders(t, "a built-in endpoint", node.Get("/health").Header, headerValues{
		"Strict-Transport-Security": "",
	})
}

// The test's client has the address 127.0.0.1.
func TestAllowAndDeny(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /allowed, upstream: "${UPSTREAM}", allow: ["127.0.0.0/8"]}
  - {path: /not-allowed, upstream: "${UPSTREAM}", allow: ["10.0.0.0/8", "::1"]}
  - {path: /denied, upstream: "${UPSTREAM}", deny: ["127.0.0.1"]}
  - {path: /not-denied, upstream: "${UPSTREAM}", deny: ["127.0.0.2"]}
  - {path: /both, upstream: "${UPSTREAM}", allow: ["127.0.0.0/8"], deny: ["127.0.0.1/32"]}
`)

	for path, want := range map[string]int{
		"/allowed":     200,
		"/not-allowed": 403,
		"/denied":      403,
		"/not-denied":  200,
		"/both":        403,
	} {
		node.Get(path).CheckStatus(t, path, want)
	}

	// A client cannot claim another address.
	node.Get("/denied", "X-Forwarded-For", "10.0.0.1").CheckProblem(t, 403, "address-denied")

	if got := upstream.Count(); got != 2 {
		t.Errorf("the upstream received %d requests, want the 2 that were admitted", got)
	}
}

func TestDenyAppliesToTheClientBehindATrustedProxy(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/x", upstream: "${UPSTREAM}", deny: ["203.0.113.0/24"]}]`,
		`trusted_proxies: ["127.0.0.1"]`)

	node.Get("/x", "X-Forwarded-For", "203.0.113.9").CheckStatus(t, "a denied client", 403)
	node.Get("/x", "X-Forwarded-For", "198.51.100.9").CheckStatus(t, "another client", 200)
}

// A route's CORS policy replaces the global one. A preflight gets that of the route for the method that it asks for.
// The default of max_age_s is 600.
func TestCORSPerRoute(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
cors: {allow_origins: ["https://app.example"]}
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /own, methods: [GET], cors: {allow_origins: ["*"], allow_methods: [GET]}}
  - {path: /own, methods: [PUT], cors: {allow_origins: ["https://admin.example"], max_age_s: 5}}
  - {path: /off, cors: off}
  - {path: /shared}
`)
	upstream.Handle(allowOwnOrigin)
	const app, admin = "https://app.example", "https://admin.example"

	tests := []struct {
		method      string
		path        string
		origin      string
		isPreflight bool // for the method
		wantOrigin  string
		wantMaxAge  string
	}{
		{method: "GET", path: "/own", origin: app, wantOrigin: "*"},
		{method: "GET", path: "/own", origin: app, isPreflight: true, wantOrigin: "*", wantMaxAge: "600"},
		{method: "PUT", path: "/own", origin: app, isPreflight: true, wantOrigin: ""},
		{method: "PUT", path: "/own", origin: admin, isPreflight: true, wantOrigin: admin, wantMaxAge: "5"},
		{method: "PUT", path: "/own", origin: admin, wantOrigin: admin},

		{method: "GET", path: "/shared", origin: app, wantOrigin: app},
		{method: "GET", path: "/shared", origin: app, isPreflight: true, wantOrigin: app, wantMaxAge: "600"},
		{method: "GET", path: "/nowhere", origin: app, wantOrigin: app},

		{method: "GET", path: "/off", origin: app, wantOrigin: "https://upstream.example"}, // the upstream's header
	}
	for _, test := range tests {
		method := test.method
		headers := []string{"Origin", test.origin}
		if test.isPreflight {
			method = "OPTIONS"
			headers = append(headers, "Access-Control-Request-Method", test.method)
		}

		resp := harness.Request(t, method, node.URL(test.path), "", headers...)

		nodetest.CheckHeaders(t, fmt.Sprintf("%s %s %q", method, test.path, headers), resp.Header, headerValues{
			"Access-Control-Allow-Origin": test.wantOrigin,
			"Access-Control-Max-Age":      test.wantMaxAge,
		})
	}
}

// A request that declares its length is rejected before it is charged. A chunked one is charged first. The burst has
// two tokens, and the bodies have 11 and 10 bytes.
func TestBodyLimitOfARoute(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/x/:id/*"
    upstream: "${UPSTREAM}"
    max_body_bytes: 10
    rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}
`)
	post := func(rest string, want int) {
		t.Helper()
		harness.RequestRaw(t, node.Addr, "POST /x/1 HTTP/1.1\r\nHost: a\r\n"+rest).CheckStatus(t, rest, want)
	}

	post("Content-Length: 11\r\n\r\n12345678901", 413)
	post("Transfer-Encoding: chunked\r\n\r\nb\r\n12345678901\r\n0\r\n\r\n", 413) // takes the first token
	post("Content-Length: 10\r\n\r\n1234567890", 200)                            // takes the second
	post("Content-Length: 10\r\n\r\n1234567890", 429)
}

// A route with headers replaces the same route for requests that have them.
func TestRoutesWithHeaders(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
			if got := node.For(t).Get("/a/1", headers...); got.Body != want {
				t.Errorf("%q: got %d %q, want %q", headers, got.Status, got.Body, want)
			}
		})
	}

	f("all")
	f("all", "X-Beta", "2")
	f("all", "X-Team", "blue")
	f("beta", "X-Beta", "1")
	f("beta", "X-Beta", "2", "X-Beta", "1") // any value can match
	f("beta of a team", "X-Beta", "1", "x-team", "blue")
}

// WebDAV, Subversion and GitLab need these requests. They arrive as the client has sent them.
func TestUnusualMethodsAndPathsAreForwarded(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: false}
  - {path: "/calendar/*", upstream: "${UPSTREAM}", methods: [REPORT], auth_required: false}
`)
	f := func(method, path string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path), func(t *testing.T) {
			t.Helper()
			request := method + " " + path + " HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody"

			got := nodetest.Received(t, harness.RequestRaw(t, node.Addr, request))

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

	// Clients choose the method, so a label for each would let them fill the metrics.
	harness.Request(t, "MKCOL", node.URL("/files/a"), "")
	metrics := node.MetricsPage().Body
	if !strings.Contains(metrics, `method="OTHER"`) || strings.Contains(metrics, "MKCOL") {
		t.Error("the metrics do not count the unknown methods as one")
	}
}

// A client must not bypass access rules by sending a header that selects another route.
func TestRoutesWithHeadersAreProtected(t *testing.T) {
	t.Parallel()
	denying := nodetest.StartAuthService(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
	})
	node, upstream := nodetest.Start(t, `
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

	// Alice meets none of the rules of the base routes.
	for _, path := range []string{"/allow", "/deny", "/require", "/issuers", "/service"} {
		resp := node.Get(path, "X-Beta", "1", "Authorization", "Bearer "+harness.Token(t, "alice"))
		resp.CheckStatus(t, path, http.StatusForbidden)
	}
	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d requests", got)
	}
}
