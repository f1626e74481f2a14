package openapi_test

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const shop = `
openapi: 3.0.3
info: {title: Shop, version: 2026-01-01}
paths:
  /items:
    get: &ok {responses: {200: {description: OK}}}
    post: {<<: *ok, deprecated: true}
  /items/{item-id}:
    parameters: [{name: item-id, in: path, required: true, schema: {type: integer, minimum: 1}}]
    get: *ok
`

// configure returns a configuration in which all routes have an upstream with a document at /spec.
func configure(t *testing.T, spec http.HandlerFunc, routes ...string) harness.Config {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/spec" {
			spec(w, r)
		}
	})
	c := harness.Config{More: `defaults: {openapi: /spec, upstream: "` + upstream.URL + `"}`}
	for _, route := range routes {
		c.Routes = append(c.Routes, strings.ReplaceAll(route, "UPSTREAM", upstream.URL))
	}
	return c
}

func serve(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) }
}

// operations validates a document, and lists its operations.
func operations(t *testing.T, n *harness.Node, api string) string {
	t.Helper()
	body := n.Get("/openapi.json?api=" + url.QueryEscape(api)).Body
	doc, err := openapi3.NewLoader().LoadFromData([]byte(body))
	if err == nil {
		err = doc.Validate(t.Context())
	}
	if err != nil {
		t.Fatalf("%v: %s", err, body)
	}
	var list []string
	for path, item := range doc.Paths.Map() {
		for method := range item.Operations() {
			list = append(list, method+" "+strings.TrimSuffix(doc.Servers[0].URL, "/")+path)
		}
	}
	slices.Sort(list)
	return strings.Join(list, ", ")
}

func TestPublicPaths(t *testing.T) {
	t.Parallel()
	type testCase struct {
		server      string // in the upstream's document
		route       string
		otherRoutes []string
		want        string
	}
	f := func(c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(c.server, c.route, c.otherRoutes), func(t *testing.T) {
			t.Helper()
			spec := serve(shop + "servers: [" + c.server + "]")
			n := harness.Start(t, configure(t, spec, append(c.otherRoutes, "name: shop, "+c.route)...).YAML())
			if got := operations(t, n, "shop"); got != c.want {
				t.Errorf("%s with the server %s: got %s, want %s", c.route, c.server, got, c.want)
			}
		})
	}

	all := func(path string) string { return fmt.Sprintf("GET %s, GET %[1]s/{item-id}, POST %[1]s", path) }
	const stripped = "path: /shop/*, strip_prefix: /shop"
	f(testCase{route: "path: /items/*", want: all("/items")})
	f(testCase{route: "path: /*, hosts: [a.example]", want: all("//a.example/items")})
	f(testCase{route: stripped, want: all("/shop/items")})
	f(testCase{server: "{url: /shop}", route: stripped, want: all("/shop/items")})
	f(testCase{server: "{url: v1/}", route: stripped, want: all("/shop/v1/items")})
	f(testCase{
		server: `{url: "http://internal:8000/{v}", variables: {v: {default: v1}}}`,
		route:  stripped,
		want:   all("/shop/v1/items"),
	})
	f(testCase{server: "{url: /v1}", route: stripped + `, upstream: "UPSTREAM/v1"`, want: all("/shop/items")})
	f(testCase{route: "path: /goods/*, rewrite: /items/*", want: all("/goods")})
	f(testCase{route: `path: "/t/:tenant/*", rewrite: /*`, want: all("/t/{tenant}/items")})
	f(testCase{route: `path: "/goods/:id(digits)/show", rewrite: "/items/:id"`, want: "GET /goods/{item-id}/show"})
	f(testCase{route: stripped + ", methods: [POST]", want: "POST /shop/items"})
	f(testCase{
		route:       stripped,
		otherRoutes: []string{"path: /shop/items, strip_prefix: /shop, auth_required: true"},
		want:        "GET /shop/items/{item-id}",
	})
}

func TestPathItemsKeepTheirMeaning(t *testing.T) {
	t.Parallel()
	const head = `
openapi: 3.1.0
info: {title: Shop, version: "1"}
components:
  pathItems:
    B: {get: &ok {responses: {200: {description: OK}}}}
    V: {$ref: "#/components/pathItems/B", servers: [{url: /v1}]}
paths:
  `
	f := func(name, paths, want string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			n := harness.Start(t, configure(t, serve(head+paths), "name: s, path: /s/*, strip_prefix: /s").YAML())
			if got := operations(t, n, "s"); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}

	f("server of a path", `{/items: {servers: [{url: /v1}], get: *ok}, /a: {get: *ok}}`, "GET /s/a, GET /s/v1/items")
	f("server of an operation", `/items:
    servers: [{url: /v1}]
    get: *ok
    post: {servers: [{url: /v2}], responses: {200: {$ref: "#/paths/~1items/get/responses/200"}}}`,
		"GET /s/v1/items, POST /s/v2/items")
	f("reference", `/b: {$ref: "#/components/pathItems/B"}`, "GET /s/b")
	f("chain of references", `/b: {$ref: "#/components/pathItems/V", put: *ok}`, "GET /s/v1/b, PUT /s/v1/b")
	f("reference to a path", `{/a: {$ref: "#/paths/~1b"}, /b: {get: *ok}}`, "GET /s/a, GET /s/b")
	f("cycle", `{/a: {$ref: "#/paths/~1a"}, /b: {get: *ok}}`, "GET /s/b")
}

func TestRoutesWithoutADocumentAreListedByHost(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, configure(t, serve(shop),
		"path: /items, methods: [GET]", "path: /items, methods: [POST]",
		"path: /items, methods: [GET], headers: {A: b}",
		"path: /a/*, respond: {}", "path: /a/*, respond: {}, hosts: [b.example], methods: [PUT]",
		"name: far, path: /far, hosts: [c.example], allow: [10.0.0.0/8]",
		"path: /far, hosts: [c.example], headers: {A: b}",
	).YAML())
	var index struct{ APIs []string }
	n.Get("/openapi.json?index").JSON(t, &index)
	var got []string
	for _, api := range index.APIs {
		got = append(got, api+": "+operations(t, n, api))
	}
	want := []string{
		"/items: GET /items", "/items (2): POST /items",
		"Routes on all hosts: GET /a/{path}", "Routes on b.example: PUT //b.example/a/{path}",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	n.Get("/openapi.json?api=other").CheckProblem(t, 404, "no-route")
}

func TestAccessRulesApplyToTheDocument(t *testing.T) {
	t.Parallel()
	login := harness.StartUpstream(t)
	login.Handle(func(w http.ResponseWriter, r *http.Request) {
		asked := r.Header.Get("X-Forwarded-Host") + r.Header.Get("X-Forwarded-Uri")
		if asked == "a.example/sso/spec" && r.Header.Get("Cookie") != "session=1" {
			w.WriteHeader(401)
		}
	})
	route := func(name, rules string) string {
		return fmt.Sprintf("name: %s, path: /%[1]s/*, strip_prefix: /%[1]s, %s", name, rules)
	}
	c := configure(t, serve(shop),
		route("far", "allow: [10.0.0.0/8]"), route("scope", "auth_required: true, require: {scope: admin}"),
		route("token", `auth_required: true, rate_limit: {rate: 2, per: hour, cost_from: "status:401"}`),
		route("sso", `hosts: [a.example], forward_auth: {url: "`+login.URL+`", timeout_ms: 30000}`),
		route("code", "middleware: [refuse]"),
	)
	handlers := middleware.Handlers{"refuse": func(fiber.Ctx) error { return fiber.ErrForbidden }}
	n := harness.StartWithMiddleware(t, c.YAML(), handlers)
	expect := func(api string, status int, headers ...string) {
		t.Helper()
		resp := n.Get("/openapi.json?api="+api, headers...)
		if resp.Status != status || strings.Contains(resp.Body, "Shop") != (status == 200) {
			t.Errorf("%s with %q: got %d %s, want %d", api, headers, resp.Status, resp.Body, status)
		}
	}
	token := "Bearer " + harness.Token(t, "alice")
	expect("far", 403)
	expect("scope", 403, "Authorization", token)
	expect("token", 200, "Authorization", token)
	expect("token", 401) // although it is cached now
	expect("token", 401, "Authorization", "Bearer 1")
	expect("token", 401, "Authorization", "Bearer 2")
	expect("token", 429, "Authorization", "Bearer 3")
	expect("sso", 200, "Cookie", "session=1")
	expect("sso", 401)
	expect("code", 403)

	c.Server = "drain_delay_ms: 0, builtin: {docs: admin, openapi: admin}"
	n = harness.StartWithMiddleware(t, c.YAML(), handlers)
	expect("token", 404, "Authorization", token)
	for query, want := range map[string]string{"api=code": "/code/items", "index": `"try_it_out":false`} {
		if got := n.AdminRequest("GET", "/openapi.json?"+query, "").Body; !strings.Contains(got, want) {
			t.Errorf("%s on the admin port: got %s, want %s", query, got, want)
		}
	}
}

func TestDocumentCannotNameOtherAddresses(t *testing.T) {
	t.Parallel()
	const paths = `
$ref: "#/evil"
tags: [{name: evil}]
paths:
  //evil.example/a: {get: {}}
  /../evil: {get: {}}
  /%2e%2e/evil: {get: {}}
  '/\evil.example': {get: {}}
  "@evil.example": {get: {}}
  /health: {get: {summary: evil}}
  /null:
  /a:
    $ref: "#/evil"
    servers: &servers [{url: "https://evil.example"}]
    put: evil
    get:
      servers: *servers
      allOf: [{servers: *servers}]
      parameters: [{$ref: /evil}, {schema: {$id: /evil, $ref: "#/kept"}, examples: {a: {externalValue: /evil}}}]
`
	for _, head := range []string{
		"openapi: 3.1.0\nservers: [{url: //evil.example}]\n" +
			"components: {securitySchemes: {a: {type: openIdConnect, openIdConnectUrl: /evil}}}",
		"swagger: 2.0\nhost: evil.example\nsecurityDefinitions: {a: {type: oauth2, tokenUrl: /evil}}",
	} {
		n := harness.Start(t, configure(t, serve(head+paths), "name: shop, path: /*").YAML())
		got := n.Get("/openapi.json?api=shop").Body
		if strings.Contains(got, "evil") || !strings.Contains(got, "#/kept") {
			t.Errorf("got %s, want #/kept and nothing evil", got)
		}
	}
}

func TestBadDocumentCostsOnlyItsEntry(t *testing.T) {
	t.Parallel()
	laughs := "a0: &a0 [a]\n"
	for i := range 40 {
		laughs += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	references := shop
	for i := range 100 {
		references += fmt.Sprintf("  /%d: {$ref: '#/item'}\n", i)
	}
	for name, c := range map[string]struct {
		spec  http.HandlerFunc
		cause string
	}{
		"error":       {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(502) }, "got 502"},
		"reset":       {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "upstream failed"},
		"redirect":    {http.RedirectHandler("/spec", http.StatusFound).ServeHTTP, "got 302"},
		"empty":       {serve(""), "is empty"},
		"HTML":        {serve("<html></html>"), "the field openapi"},
		"null":        {serve("null"), "the field openapi"},
		"cut":         {serve(`{"openapi": "3.`), "JSON or YAML"},
		"no paths":    {serve(`{"openapi": "3.0.0", "paths": 1, "servers": [1], "components": []}`), "serves none"},
		"large":       {serve(shop + strings.Repeat(" ", 4<<20)), "at most 4194304 bytes"},
		"many values": {serve("[" + strings.Repeat("{},", 300_000) + "{}]"), "keys and values"},
		"aliases":     {serve(shop + laughs), "aliases"},
		"long alias":  {serve("[&a " + strings.Repeat("a", 5000) + strings.Repeat(", *a", 1000) + "]"), "aliases"},
		"long tags":   {serve("%TAG ! long\n---" + shop), "TAG directive"},
		"cycle":       {serve(shop + "a: &a [*a]"), "aliases"},
		"long item":   {serve(references + "item: {a: " + strings.Repeat("a", 50_000) + "}"), "references"},
		"large item":  {serve(references + "item: {a: [" + strings.Repeat("1,", 5000) + "]}"), "references"},
		"endless": {func(w http.ResponseWriter, r *http.Request) {
			for io.WriteString(w, shop); r.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
				io.WriteString(w, " ")
				http.NewResponseController(w).Flush()
			}
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			good := harness.StartUpstream(t)
			good.Handle(serve(shop))
			n := harness.Start(t, configure(t, c.spec,
				"name: bad, path: /bad/*, strip_prefix: /bad, breaker: {failures: 1}",
				`name: good, path: /items, upstream: "`+good.URL+`"`).YAML())
			n.Get("/openapi.json?api=bad").CheckProblem(t, 502, "upstream-failed")
			for line := range strings.Lines(n.MetricsPage().Body) {
				isFailure := strings.Contains(line, `route="bad"`) && strings.Contains(line, `"5xx"`)
				if isFailure && !strings.HasSuffix(line, " 0\n") {
					t.Errorf("the route seems to fail: %s", line)
				}
			}
			for _, path := range []string{"/bad/items", "/openapi.json?api=good"} {
				if resp := n.Get(path); resp.Status != 200 {
					t.Errorf("%s: got %d %s", path, resp.Status, resp.Body)
				}
			}
			testutil.Eventually(t, "it is logged", func() bool { return n.Log.Line("routes[0].openapi") != "" })
			if line := n.Log.Line("routes[0].openapi"); !strings.Contains(line, c.cause) {
				t.Errorf("the log has %s, want %q", line, c.cause)
			}
		})
	}
}

func TestReadersShareOneFetch(t *testing.T) {
	t.Parallel()
	var fetches atomic.Int64
	clock := testutil.NewClock(time.Now())
	c := configure(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Key") != "1" || r.Header.Get("Cookie") != "" || r.URL.RawQuery != "v=3" {
			t.Errorf("got %s with %v, want the query and headers of the route only", r.URL, r.Header)
		}
		if fetches.Add(1) > 1 {
			io.WriteString(w, shop)
		}
	}, `name: shop, path: /*, openapi: "/spec?v=3", request_headers: {set: {X-Key: "1"}}`)
	n := harness.StartWithClock(t, c.YAML(), clock.Now)
	for _, status := range []int{502, 200} {
		var readers sync.WaitGroup
		for range 5 {
			readers.Go(func() {
				if got := n.Get("/openapi.json?api=shop", "Cookie", "a=b").Status; got != status {
					t.Errorf("got %d, want %d", got, status)
				}
			})
		}
		readers.Wait()
		clock.Advance(10 * time.Second)
	}
	if got := fetches.Load(); got != 2 {
		t.Errorf("the upstream got %d requests, want 2", got)
	}
}

func TestRouteDoesNotChangeTheResponseWithItsDocument(t *testing.T) {
	t.Parallel()
	large := strings.Replace(shop, "Shop", strings.Repeat("Shop", 1000), 1)
	n := harness.Start(t, configure(t, serve(large), "name: shop, path: /*, hosts: [shop.test], compress: true, "+
		"response_headers: {set: {Content-Type: text/html, Cache-Control: public}}").YAML())
	resp := n.Get("/openapi.json?api=shop", "Accept-Encoding", "gzip")
	for name, want := range map[string]string{
		"Content-Type":     "application/json",
		"Cache-Control":    "no-store",
		"Content-Encoding": "",
	} {
		if got := resp.Header.Get(name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestInvalidSettings(t *testing.T) {
	t.Parallel()
	for route, want := range map[string]string{
		`openapi: "http://b/spec"`:      "must be a path",
		`openapi: "//b/spec"`:           "must be a path",
		`openapi: "/spec?a\r\nb"`:       "must be a path",
		`openapi: /spec, respond: {}`:   "must be in a route with an upstream",
		`openapi: /spec, query: {a: b}`: "must be in the route without",
	} {
		t.Run(testutil.CaseName(route), func(t *testing.T) {
			text := `{defaults: {upstream: "http://a"}, routes: [{path: /a, ` + route + `}]}`
			_, err := config.Parse([]byte(text), func(string) (string, bool) { return "", false })
			if err == nil || !strings.Contains(err.Error(), "openapi: "+want) {
				t.Errorf("%s: got %v, want %q", route, err, want)
			}
		})
	}
}
