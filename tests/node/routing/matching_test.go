package routing

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The header rules of a route add to the default ones, and win where both set a header.
func TestDefaultHeaderRulesAddUp(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults:
  upstream: "${UPSTREAM}"
  request_headers: {remove: [Remote-User], set: {X-Shared: default, X-Own: default}}
  response_headers: {set: {X-Frame-Options: DENY, Cache-Control: "max-age=60"}, add: {Link: "<default>"}}
routes:
  - {path: /own, request_headers: {set: {x-own: route}}, response_headers: {add: {Link: "<route>"}}}
  - {path: /frame, response_headers: {remove: [x-frame-options]}}
  - {path: /private, methods: [GET], auth_required: true}
`)

	resp := node.Get("/own", "Remote-User", "root")
	checkReceived(t, resp, headerValues{"Remote-User": "", "X-Shared": "default", "X-Own": "route"})
	nodetest.CheckHeaders(t, "/own", resp.Header, headerValues{"X-Frame-Options": "DENY", "Link": "<default>|<route>"})

	// A route can remove a default header, and a built-in endpoint does not get it.
	for _, path := range []string{"/frame", "/docs"} {
		nodetest.CheckHeaders(t, path, node.Get(path).Header, headerValues{"X-Frame-Options": ""})
	}

	// Errors get the default headers too, but never become cacheable.
	for request, wantStatus := range map[string]int{
		"GET /private": 401,
		"GET /nowhere": 404,
		"PUT /private": 405,
		"GET /a/../b":  400,
	} {
		resp := harness.RequestRaw(t, node.Addr, request+" HTTP/1.1\r\nHost: a\r\n\r\n")
		resp.CheckStatus(t, request, wantStatus)
		nodetest.CheckHeaders(t, request, resp.Header, headerValues{
			"X-Frame-Options": "DENY",
			"Cache-Control":   "no-store",
		})
	}
}

func TestRemoveHeadersByPrefix(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", request_headers: {set: {X-Internal-Default: a}}}
routes:
  - path: /a
    request_headers: {remove: ["X-Internal-*", "X-Forwarded-P*"], set: {X-Internal-Own: b}}
    response_headers: {remove: ["x-debug-*", "Content-L*"]}
`)

	// The prefix removes the headers of the client, the defaults and the gateway, but not what the route itself sets.
	resp := node.Get("/a",
		"X-Internal-Role", "admin", "x_internal_role", "admin", "X-Internal-Own", "evil", "X-Internal", "stays")
	got := nodetest.Received(t, resp).Headers
	maps.DeleteFunc(got, func(name string, _ []string) bool {
		return !strings.Contains(strings.ToLower(name), "internal") && !strings.HasPrefix(name, "X-Forwarded-P")
	})
	want := map[string][]string{"X-Internal": {"stays"}, "X-Internal-Own": {"b"}}
	if !maps.EqualFunc(got, want, slices.Equal) {
		t.Errorf("the upstream received %v, want %v", got, want)
	}

	// It never removes Content-Length.
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header()["X-Debug-Host"] = []string{"a", "b"}
		w.Header().Set("X-Debugger", "stays")
		w.Header().Set("Content-Language", "en")
		w.Header().Set("Content-Length", "100000")
		_, _ = w.Write(make([]byte, 100_000))
	})
	nodetest.CheckHeaders(t, "the response", node.Get("/a").Header, headerValues{
		"X-Debug-Host":     "",
		"X-Debugger":       "stays",
		"Content-Language": "",
		"Content-Length":   "100000",
	})
}

func TestDenyOfARouteAddsToTheDefault(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {respond: {}, deny: [203.0.113.1]}
routes: [{path: /a, deny: [203.0.113.2]}, {path: /b}]
`, "trusted_proxies: [127.0.0.1]")
	f := func(path, client string, want int) {
		t.Helper()
		node.Get(path, "X-Forwarded-For", client).CheckStatus(t, path+" from "+client, want)
	}

	f("/a", "203.0.113.1", 403)
	f("/a", "203.0.113.2", 403)
	f("/a", "203.0.113.3", 200)
	f("/b", "203.0.113.1", 403)
	f("/b", "203.0.113.2", 200)
}

func TestRouteWithSeveralPathsIsOneRoute(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - name: hooks
    path: ["/hooks/:id/*", "/hooks/old/:id(digits)/*", "/e*/:id/*"]
    rewrite: "/v2/:id/*"
    upstream: "${UPSTREAM}"
    rate_limit: {rate: 3, per: day}
`)

	// All paths have one rewrite, and share the limit of three requests.
	for _, path := range []string{"/hooks/7/a", "/hooks/old/7/a", "/events/7/a"} {
		if got := nodetest.Received(t, node.Get(path)).URI; got != "/v2/7/a" {
			t.Errorf("%s: the upstream received %s", path, got)
		}
	}
	node.Get("/e/7").CheckProblem(t, 429, "rate-limited") // /e* matches /e too

	metrics := node.MetricsPage().Body
	if !strings.Contains(metrics, `route="hooks"`) || strings.Contains(metrics, `route="/hooks`) {
		t.Error("the metrics do not use the name of the route")
	}

	// The OpenAPI document lists each path. It names the * within a segment part1.
	document := node.Get("/openapi.json").Body
	if !strings.Contains(document, `"/hooks/old/{id}"`) || !strings.Contains(document, `"/e{part1}/{id}"`) {
		t.Errorf("paths are missing in %s", document)
	}
}

func TestPurgeByNameRemovesAllPathsOfARoute(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Cache-Control", "max-age=600") })
	const token = "a-token-for-the-admin-port"
	node := harness.Start(t, harness.Config{Token: token, Upstream: upstream.URL, Sections: `
routes: [{name: shop, path: [/a, /b], cache: {}, upstream: "${UPSTREAM}"}]
`}.YAML())
	node.Token = token
	getTwiceAndCount := func(want int) {
		t.Helper()
		for _, path := range []string{"/a", "/b", "/a", "/b"} {
			node.Get(path)
		}
		if got := upstream.Count(); got != want {
			t.Errorf("the upstream received %d requests, want %d", got, want)
		}
	}

	getTwiceAndCount(2) // one miss for each path

	if resp := node.AdminRequest("POST", "/cache/purge", `{"route": "shop"}`); resp.Status != http.StatusOK {
		t.Fatalf("got %d: %s", resp.Status, resp.Body)
	}

	getTwiceAndCount(2 + 2)
}

// A global limit with a key counts each client's requests to all routes together.
func TestGlobalRateLimitForEachClient(t *testing.T) {
	t.Parallel()
	addresses := []string{"203.0.113.1", "203.0.113.2", "203.0.113.3"}
	tokens := []string{
		"Bearer " + harness.Token(t, "ann"), "Bearer " + harness.Token(t, "bob"), "Bearer " + harness.Token(t, "cem"),
	}

	f := func(keyBy, header string, clients []string) {
		t.Run(testutil.CaseName(keyBy), func(t *testing.T) {
			node, _ := nodetest.Start(t, `
global_rate_limit: {rate: 2, per: day, key_by: "`+keyBy+`"}
defaults: {respond: {}, auth_optional: true}
routes: [{path: /a}, {path: /b}]
`, `trusted_proxies: ["127.0.0.1"]`)

			node.Get("/a", header, clients[0]).CheckStatus(t, "a client's first request", 200)
			node.Get("/b", header, clients[0]).CheckStatus(t, "its second, to another route", 200)
			node.Get("/a", header, clients[0]).CheckStatus(t, "its third", 429)
			node.Get("/a", header, clients[1]).CheckStatus(t, "another client", 200)

			// Unlike a limit that all clients share, this one is shown in the headers.
			policy := node.Get("/a", header, clients[2]).Header.Get("RateLimit-Policy")
			if !strings.HasPrefix(policy, `"global-`) {
				t.Errorf("the policy is %s, want the global limit", policy)
			}
		})
	}

	f("ip", "X-Forwarded-For", addresses)
	f("user", "Authorization", tokens)
	f("claim:sub", "Authorization", tokens)
}

func TestEachOfSeveralGlobalRateLimitsApplies(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
global_rate_limit: [{rate: 3, per: day}, {rate: 2, per: day, key_by: ip}]
routes: [{path: /a, respond: {}}]
`, `trusted_proxies: ["127.0.0.1"]`)
	getFrom := func(client string) harness.Response { return node.Get("/a", "X-Forwarded-For", client) }

	getFrom("203.0.113.1").CheckStatus(t, "the first request", 200)
	getFrom("203.0.113.1").CheckStatus(t, "the second request", 200)
	getFrom("203.0.113.1").CheckStatus(t, "above the 2 of one address", 429)

	getFrom("203.0.113.2").CheckStatus(t, "another address", 200)
	getFrom("203.0.113.2").CheckStatus(t, "above the 3 of all together", 429)
}

// A variant is a route with conditions on headers or the query. Its place in the file does not matter, and it has the
// CORS policy of its base route.
func TestMostSpecificVariantWins(t *testing.T) {
	t.Parallel()
	routes := []string{
		`{path: [/a, /b], respond: {body: base}, cors: {allow_origins: ["*"]}}`,
		`{path: [/b, /a], query: {service: "*"}, respond: {body: any}}`,
		`{path: [/a, /b], query: {service: wms}, respond: {body: wms}}`,
		`{path: [/a, /b], headers: {Accept: "*+json*"}, respond: {body: json}}`,
		`{path: [/a, /b], headers: {Accept: "*"}, query: {service: wfs}, respond: {body: both}}`,
	}

	for range 2 { // once for each order of the routes
		slices.Reverse(routes)
		node, _ := nodetest.Start(t, "routes: ["+strings.Join(routes, ", ")+"]")
		f := func(want, target string, headers ...string) {
			t.Helper()
			t.Run(testutil.CaseName(target), func(t *testing.T) {
				t.Helper()
				got := node.For(t).Get(target, append(headers, "Origin", "https://a")...)
				if got.Body != want || got.Header.Get("Access-Control-Allow-Origin") != "*" {
					t.Errorf("%s with %q: got %q with %v, want %q", target, headers, got.Body, got.Header, want)
				}
			})
		}

		// The variant with the most conditions wins, and then the one with the longest values: wms beats *, and
		// *+json* beats wms. Case does not matter, and any value of a repeated parameter can match.
		f("base", "/a?other=wms", "Accept", "application/json")
		f("any", "/a?service=x")
		f("wms", "/b?a=1&SERVICE=WMS")
		f("wms", "/b?service=x&service=wms")
		f("json", "/a?service=wms", "Accept", "application/activity+JSON, text/html")
		f("both", "/a?service=wfs", "Accept", "application/ld+json")
	}
}

// Only the paths that a request matches count, not the others in the lists of their routes.
func TestPathListsCannotAvoidABlockedPath(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: ["/*", "/private", "/shop/*"], upstream: "${UPSTREAM}"}
  - {path: ["/", "/internal/*", "/private/*"], respond: {status: 403}}
  - {path: ["/shop", "/store"], redirect: "/shop/"}
`)

	// Another spelling of a blocked path gets a 400, instead of passing through /*. /shop/ and /a//b are near no
	// blocked path, although the blocking route also lists "/".
	for target, want := range map[string]int{
		"/internal/x":  403,
		"//internal/x": 400,
		"/INTERNAL/x":  400,
		"/private;a/x": 400,
		"/shop/":       200,
		"/a//b":        200,
	} {
		t.Run(testutil.CaseName(target, want), func(t *testing.T) {
			if got := node.For(t).Get(target).Status; got != want {
				t.Errorf("%s: got %d, want %d", target, got, want)
			}
		})
	}
}
