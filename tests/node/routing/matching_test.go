package routing

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDefaultHeaderRulesAddUp(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults:
  upstream: "${UPSTREAM}"
  request_headers: {remove: [Remote-User], set: {X-Shared: default, X-Own: default}}
  response_headers: {set: {X-Frame-Options: DENY, Cache-Control: "max-age=60"}, add: {Link: "<default>"}}
routes:
  - {path: /own, request_headers: {set: {x-own: route}}, response_headers: {add: {Link: "<route>"}}}
  - {path: /frame, response_headers: {remove: [x-frame-options]}}
  - {path: /private, methods: [GET], auth_required: true}
`)
	resp := n.Get("/own", "Remote-User", "root")
	got := http.Header(nodetest.Received(t, resp).Headers)
	if got.Get("Remote-User") != "" || got.Get("X-Shared") != "default" || !slices.Equal(got.Values("X-Own"), []string{"route"}) {
		t.Errorf("the upstream received %v", got)
	}
	if h := resp.Header; h.Get("X-Frame-Options") != "DENY" || !slices.Equal(h.Values("Link"), []string{"<default>", "<route>"}) {
		t.Errorf("the client received %v", h)
	}
	for _, path := range []string{"/frame", "/docs"} {
		if got := n.Get(path).Header.Get("X-Frame-Options"); got != "" {
			t.Errorf("%s has X-Frame-Options: %s", path, got)
		}
	}
	for status, request := range map[int]string{
		401: "GET /private",
		404: "GET /nowhere",
		405: "PUT /private",
		400: "GET /a/../b",
	} {
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			resp := harness.RequestRaw(t, n.Addr, request+" HTTP/1.1\r\nHost: a\r\n\r\n")
			if resp.Status != status || resp.Header.Get("X-Frame-Options") != "DENY" || resp.Header.Get("Cache-Control") != "no-store" {
				t.Errorf("%s: got %d with %v", request, resp.Status, resp.Header)
			}
		})
	}
}

func TestRemoveHeadersByPrefix(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", request_headers: {set: {X-Internal-Default: a}}}
routes:
  - path: /a
    request_headers: {remove: ["X-Internal-*", "X-Forwarded-P*"], set: {X-Internal-Own: b}}
    response_headers: {remove: ["x-debug-*", "Content-L*"]}
`)
	h := http.Header(nodetest.Received(t, n.Get("/a", "X-Internal-Role", "admin", "x_internal_role", "admin", "X-Internal-Own", "evil", "X-Internal", "stays")).Headers)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(h)), func(name string) bool {
		return !strings.Contains(strings.ToLower(name), "internal") && !strings.HasPrefix(name, "X-Forwarded-P")
	})
	if !slices.Equal(names, []string{"X-Internal", "X-Internal-Own"}) || !slices.Equal(h["X-Internal-Own"], []string{"b"}) {
		t.Errorf("the upstream received %v", h)
	}
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header()["X-Debug-Host"], w.Header()["Content-Language"], w.Header()["X-Debugger"] = []string{"a", "b"}, []string{"en"}, []string{"stays"}
		w.Header().Set("Content-Length", "100000")
		_, _ = w.Write(make([]byte, 100_000))
	})
	h = n.Get("/a").Header
	if got := fmt.Sprint(h["X-Debug-Host"], h["Content-Language"], h["X-Debugger"], h["Content-Length"]); got != "[] [] [stays] [100000]" {
		t.Errorf("the client received %v", h)
	}
}

func TestDenyOfARouteAddsToTheDefault(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
defaults: {respond: {}, deny: [203.0.113.1]}
routes: [{path: /a, deny: [203.0.113.2]}, {path: /b}]
`, "trusted_proxies: [127.0.0.1]")
	for request, want := range map[string]int{"/a 1": 403, "/a 2": 403, "/a 3": 200, "/b 1": 403, "/b 2": 200} {
		path, client, _ := strings.Cut(request, " ")
		if got := n.Get(path, "X-Forwarded-For", "203.0.113."+client).Status; got != want {
			t.Errorf("%s: got status %d, want %d", request, got, want)
		}
	}
}

func TestRouteWithSeveralPathsIsOneRoute(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - name: hooks
    path: ["/hooks/:id/*", "/hooks/old/:id(digits)/*", "/e*/:id/*"]
    rewrite: "/v2/:id/*"
    upstream: "${UPSTREAM}"
    rate_limit: {rate: 3, per: day}
`)
	for _, path := range []string{"/hooks/7/a", "/hooks/old/7/a", "/events/7/a"} {
		if got := nodetest.Received(t, n.Get(path)).URI; got != "/v2/7/a" {
			t.Errorf("%s: the upstream received %s", path, got)
		}
	}
	n.Get("/e/7").CheckProblem(t, 429, "rate-limited")
	if metrics := n.MetricsPage().Body; !strings.Contains(metrics, `route="hooks"`) || strings.Contains(metrics, `route="/hooks`) {
		t.Error("the metrics do not use the name of the route")
	}
	if document := n.Get("/openapi.json").Body; !strings.Contains(document, `"/hooks/old/{id}"`) || !strings.Contains(document, `"/e{part1}/{id}"`) {
		t.Errorf("paths are missing in %s", document)
	}
}

func TestPurgeByNameRemovesAllPathsOfARoute(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Cache-Control", "max-age=600") })
	const token = "a-token-for-the-admin-port"
	n := harness.Start(t, harness.Config{
		Token: token,
		Routes: []string{
			`name: shop, path: [/a, /b], cache: {}, upstream: "` + upstream.URL + `"`,
		},
	}.YAML())
	n.Token = token
	expect := func(want int) {
		t.Helper()
		for _, path := range []string{"/a", "/b", "/a", "/b"} {
			n.Get(path)
		}
		if got := upstream.Count(); got != want {
			t.Errorf("the upstream received %d requests, want %d", got, want)
		}
	}
	expect(2)
	if resp := n.AdminRequest("POST", "/cache/purge", `{"route": "shop"}`); resp.Status != http.StatusAccepted {
		t.Fatalf("got %d: %s", resp.Status, resp.Body)
	}
	expect(4)
}

func TestGlobalRateLimitForEachClient(t *testing.T) {
	t.Parallel()
	byIP := func(_ *testing.T, client string) []string { return []string{"X-Forwarded-For", "203.0.113." + client} }
	byUser := func(t *testing.T, client string) []string {
		t.Helper()
		return []string{"Authorization", "Bearer " + harness.Token(t, client)}
	}
	headers := map[string]func(*testing.T, string) []string{"ip": byIP, "user": byUser, "claim:sub": byUser}
	for keyBy, header := range headers {
		t.Run(testutil.CaseName(keyBy), func(t *testing.T) {
			n, _ := nodetest.Start(t, `
global_rate_limit: {rate: 2, per: day, key_by: "`+keyBy+`"}
defaults: {respond: {}, auth_optional: true}
routes: [{path: /a}, {path: /b}]
`, `trusted_proxies: ["127.0.0.1"]`)
			var got []int
			for _, request := range []struct{ path, client string }{{"/a", "1"}, {"/b", "1"}, {"/a", "1"}, {"/a", "2"}} {
				got = append(got, n.Get(request.path, header(t, request.client)...).Status)
			}
			if !slices.Equal(got, []int{200, 200, 429, 200}) {
				t.Errorf("%s: got %v", keyBy, got)
			}
			if policy := n.Get("/a", header(t, "3")...).Header.Get("RateLimit-Policy"); !strings.HasPrefix(policy, `"global-`) {
				t.Errorf("%s: the policy is %s", keyBy, policy)
			}
		})
	}
}

func TestSeveralGlobalRateLimits(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
global_rate_limit: [{rate: 3, per: day}, {rate: 2, per: day, key_by: ip}]
routes: [{path: /a, respond: {}}]
`, `trusted_proxies: ["127.0.0.1"]`)
	var got []int
	for _, client := range []string{"1", "1", "1", "2", "2"} {
		got = append(got, n.Get("/a", "X-Forwarded-For", "203.0.113."+client).Status)
	}
	if want := []int{200, 200, 429, 200, 429}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestMostSpecificVariantWins(t *testing.T) {
	t.Parallel()
	routes := []string{
		`{path: [/a, /b], respond: {body: base}, cors: {allow_origins: ["*"]}}`,
		`{path: [/b, /a], query: {service: "*"}, respond: {body: any}}`,
		`{path: [/a, /b], query: {service: wms}, respond: {body: wms}}`,
		`{path: [/a, /b], headers: {Accept: "*+json*"}, respond: {body: json}}`,
		`{path: [/a, /b], headers: {Accept: "*"}, query: {service: wfs}, respond: {body: both}}`,
	}
	for range 2 {
		slices.Reverse(routes)
		n, _ := nodetest.Start(t, "routes: ["+strings.Join(routes, ", ")+"]")
		f := func(want, target string, headers ...string) {
			t.Helper()
			t.Run(testutil.CaseName(target), func(t *testing.T) {
				t.Helper()
				got := n.For(t).Get(target, append(headers, "Origin", "https://a")...)
				if got.Body != want || got.Header.Get("Access-Control-Allow-Origin") != "*" {
					t.Errorf("%s with %q: got %q with %v, want %q", target, headers, got.Body, got.Header, want)
				}
			})
		}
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
	n, _ := nodetest.Start(t, `
routes:
  - {path: ["/*", "/private", "/shop/*"], upstream: "${UPSTREAM}"}
  - {path: ["/", "/internal/*", "/private/*"], respond: {status: 403}}
  - {path: ["/shop", "/store"], redirect: "/shop/"}
`)
	for target, want := range map[string]int{
		"/internal/x":  403,
		"//internal/x": 400,
		"/INTERNAL/x":  400,
		"/private;a/x": 400,
		"/shop/":       200,
		"/a//b":        200,
	} {
		t.Run(testutil.CaseName(target, want), func(t *testing.T) {
			if got := n.For(t).Get(target).Status; got != want {
				t.Errorf("%s: got %d, want %d", target, got, want)
			}
		})
	}
}
