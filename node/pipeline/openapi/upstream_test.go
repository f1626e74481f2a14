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
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// shop is the document of an upstream with GET and POST for /items, and GET for /items/{item-id}.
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

// startUpstream starts an upstream that has its document at /spec, and answers all other paths with 200. It returns the
// environment variable that [configFile] needs.
func startUpstream(t *testing.T, document http.HandlerFunc) (env string) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/spec" {
			document(w, r)
		}
	})
	return "UPSTREAM=" + upstream.URL
}

// configFile returns a configuration whose routes have the upstream of [startUpstream] and its document by default.
func configFile(routes string, server ...string) string {
	const defaults = `defaults: {openapi: /spec, upstream: "${UPSTREAM}"}`
	return nodetest.ConfigFile(defaults+"\n"+routes, server...)
}

// startNode starts a node with [configFile], and its upstream.
func startNode(t *testing.T, document http.HandlerFunc, routes string) *harness.Node {
	t.Helper()
	return harness.Start(t, configFile(routes), startUpstream(t, document))
}

// serve returns a handler that responds with a text.
func serve(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) }
}

// listOperations fetches the document that a node publishes for an API, and validates it. It returns its operations in
// the form "GET /shop/items", sorted.
func listOperations(t *testing.T, node *harness.Node, api string) (operations []string) {
	t.Helper()
	body := node.Get("/openapi.json?api=" + url.QueryEscape(api)).Body
	doc, err := openapi3.NewLoader().LoadFromData([]byte(body))
	if err == nil {
		err = doc.Validate(t.Context())
	}
	if err != nil {
		t.Fatalf("%v: %s", err, body)
	}

	for path, item := range doc.Paths.Map() {
		for method := range item.Operations() {
			operations = append(operations, method+" "+strings.TrimSuffix(doc.Servers[0].URL, "/")+path)
		}
	}
	slices.Sort(operations)
	return operations
}

// The upstream's document has its own paths. The published one must have those under which the route reaches them.
func TestDocumentHasThePathsThatClientsUse(t *testing.T) {
	t.Parallel()
	// allBelow returns the three operations of shop, with path in place of /items.
	allBelow := func(path string) []string {
		return []string{"GET " + path, "GET " + path + "/{item-id}", "POST " + path}
	}
	const stripShop = `{name: shop, path: /shop/*, strip_prefix: /shop}`

	tests := []struct {
		server string // in the upstream's document
		routes string
		want   []string
	}{
		{routes: `{name: shop, path: /items/*}`, want: allBelow("/items")},
		{routes: `{name: shop, path: /*, hosts: [a.example]}`, want: allBelow("//a.example/items")},
		{routes: stripShop, want: allBelow("/shop/items")},
		// An upstream that knows its public prefix names it as its server. It must not be added twice.
		{server: `{url: /shop}`, routes: stripShop, want: allBelow("/shop/items")},
		// Otherwise, the server's path comes before each path at the upstream. Its host does not matter.
		{server: `{url: v1/}`, routes: stripShop, want: allBelow("/shop/v1/items")},
		{
			server: `{url: "http://internal:8000/{v}", variables: {v: {default: v1}}}`,
			routes: stripShop,
			want:   allBelow("/shop/v1/items"),
		},
		{
			server: `{url: /v1}`, // the route's upstream adds /v1, so clients do not
			routes: `{name: shop, path: /shop/*, strip_prefix: /shop, upstream: "${UPSTREAM}/v1"}`,
			want:   allBelow("/shop/items"),
		},
		{routes: `{name: shop, path: /goods/*, rewrite: /items/*}`, want: allBelow("/goods")},
		{routes: `{name: shop, path: "/t/:tenant/*", rewrite: /*}`, want: allBelow("/t/{tenant}/items")},
		{
			routes: `{name: shop, path: "/goods/:id(digits)/show", rewrite: "/items/:id"}`,
			want:   []string{"GET /goods/{item-id}/show"},
		},
		{
			routes: `{name: shop, path: /shop/*, strip_prefix: /shop, methods: [POST]}`,
			want:   []string{"POST /shop/items"},
		},
		{
			routes: `{path: /shop/items, strip_prefix: /shop, auth_required: true}, ` + stripShop,
			want:   []string{"GET /shop/items/{item-id}"}, // the other operations belong to the other route
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.server, test.routes), func(t *testing.T) {
			node := startNode(t, serve(shop+"servers: ["+test.server+"]"), "routes: ["+test.routes+"]")

			if got := listOperations(t, node, "shop"); !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// A path item can have its own servers, or refer to another item. Both must survive when the paths get the prefix /s.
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
	f := func(name, paths string, want []string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			node := startNode(t, serve(head+paths), `routes: [{name: s, path: /s/*, strip_prefix: /s}]`)

			if got := listOperations(t, node, "s"); !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	f("server of a path", `{/items: {servers: [{url: /v1}], get: *ok}, /a: {get: *ok}}`,
		[]string{"GET /s/a", "GET /s/v1/items"})
	f("server of an operation", `/items:
    servers: [{url: /v1}]
    get: *ok
    post: {servers: [{url: /v2}], responses: {200: {$ref: "#/paths/~1items/get/responses/200"}}}`,
		[]string{"GET /s/v1/items", "POST /s/v2/items"})
	f("reference", `/b: {$ref: "#/components/pathItems/B"}`, []string{"GET /s/b"})
	f("chain of references", `/b: {$ref: "#/components/pathItems/V", put: *ok}`, []string{"GET /s/v1/b", "PUT /s/v1/b"})
	f("reference to a path", `{/a: {$ref: "#/paths/~1b"}, /b: {get: *ok}}`, []string{"GET /s/a", "GET /s/b"})
	f("a cycle is left out", `{/a: {$ref: "#/paths/~1a"}, /b: {get: *ok}}`, []string{"GET /s/b"})
}

// The index has an entry for each route with a document, and one for the other routes of each host.
func TestRoutesWithoutADocumentAreListedByHost(t *testing.T) {
	t.Parallel()
	node := startNode(t, serve(shop), `
routes:
  # These have the upstream's document. A variant gets no entry of its own.
  - {path: /items, methods: [GET]}
  - {path: /items, methods: [POST]}
  - {path: /items, methods: [GET], headers: {A: b}}
  # These have no upstream, and so no document.
  - {path: /a/*, respond: {}}
  - {path: /a/*, respond: {}, hosts: [b.example], methods: [PUT]}
  # The test's address is not allowed here, so it must not see this host.
  - {name: far, path: /far, hosts: [c.example], allow: [10.0.0.0/8]}
  - {path: /far, hosts: [c.example], headers: {A: b}}
`)

	var index struct{ APIs []string }
	node.Get("/openapi.json?index").JSON(t, &index)
	var got []string
	for _, api := range index.APIs {
		got = append(got, api+": "+strings.Join(listOperations(t, node, api), ", "))
	}

	want := []string{
		"/items: GET /items",
		"/items (2): POST /items",
		"Routes on all hosts: GET /a/{path}",
		"Routes on b.example: PUT //b.example/a/{path}",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	// A name that is not in the index has no document.
	node.Get("/openapi.json?api=other").CheckProblem(t, 404, "no-route")
}

// Whoever may not use a route may not read its document either, except on the admin port.
func TestAccessRulesApplyToTheDocument(t *testing.T) {
	t.Parallel()
	login := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		asked := r.Header.Get("X-Forwarded-Host") + r.Header.Get("X-Forwarded-Uri")
		if asked == "a.example/sso/spec" && r.Header.Get("Cookie") != "session=1" {
			w.WriteHeader(401)
		}
	})
	routes := `
routes:
  - {name: far, path: /far/*, strip_prefix: /far, allow: [10.0.0.0/8]}
  - {name: scope, path: /scope/*, strip_prefix: /scope, auth_required: true, require: {scope: admin}}
  - name: token
    path: /token/*
    strip_prefix: /token
    auth_required: true
    rate_limit: {rate: 2, per: hour, cost_from: "status:401"}
  - name: sso
    path: /sso/*
    strip_prefix: /sso
    hosts: [a.example]
    forward_auth: {url: "` + login + `", timeout_ms: 30000}
  - {name: code, path: /code/*, strip_prefix: /code, middleware: [refuse]}
`
	handlers := middleware.Handlers{"refuse": func(fiber.Ctx) error { return fiber.ErrForbidden }}
	upstream := startUpstream(t, serve(shop))
	token := "Bearer " + harness.Token(t, "alice")

	t.Run("on the data port", func(t *testing.T) {
		node := harness.StartWithMiddleware(t, configFile(routes), handlers, upstream)
		expect := func(api string, wantStatus int, headers ...string) {
			t.Helper()
			resp := node.Get("/openapi.json?api="+api, headers...)
			hasDocument := strings.Contains(resp.Body, "Shop")
			if resp.Status != wantStatus || hasDocument != (wantStatus == 200) {
				t.Errorf("%s with %q: got %d %s, want %d", api, headers, resp.Status, resp.Body, wantStatus)
			}
		}

		expect("far", 403)                           // the test's address is not in 10.0.0.0/8
		expect("scope", 403, "Authorization", token) // the token lacks the scope
		expect("code", 403)                          // the middleware refuses

		expect("token", 200, "Authorization", token)
		expect("token", 401) // although it is cached now

		// Wrong tokens count toward the route's limit of two.
		expect("token", 401, "Authorization", "Bearer 1")
		expect("token", 401, "Authorization", "Bearer 2")
		expect("token", 429, "Authorization", "Bearer 3")

		// The authorization service is asked about the public URL of the document, and wants the cookie.
		expect("sso", 200, "Cookie", "session=1")
		expect("sso", 401)
	})

	t.Run("on the admin port", func(t *testing.T) {
		config := configFile(routes, "builtin: {docs: admin, openapi: admin}")
		node := harness.StartWithMiddleware(t, config, handlers, upstream)

		// The data port has no documents now. The admin port shows even the one that a middleware refuses, and
		// its index switches off "Try it out".
		node.Get("/openapi.json?api=token", "Authorization", token).CheckProblem(t, 404, "no-route")
		for query, want := range map[string]string{"api=code": "/code/items", "index": `"try_it_out":false`} {
			if got := node.AdminRequest("GET", "/openapi.json?"+query, "").Body; !strings.Contains(got, want) {
				t.Errorf("%s: got %s, want %s", query, got, want)
			}
		}
	})
}

// Swagger UI sends its user's token to the addresses in a document. Each "evil" below is a way to name another one, and
// must be gone from the published document. A harmless reference must stay.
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
		node := startNode(t, serve(head+paths), `routes: [{name: shop, path: /*}]`)

		got := node.Get("/openapi.json?api=shop").Body
		if strings.Contains(got, "evil") || !strings.Contains(got, "#/kept") {
			t.Errorf("got %s, want #/kept and nothing evil", got)
		}
	}
}

// An upstream's document that is broken or hostile gets a 502. Its route and other documents must keep working. A
// document may have 4 MiB (MaxBytes) and 250,000 keys and values (maxTokens), also with its aliases and references
// expanded. It must arrive within 5 s.
func TestBadDocumentCostsOnlyItsEntry(t *testing.T) {
	t.Parallel()
	billionLaughs := "a0: &a0 [a]\n" // each further line doubles the size
	for i := range 40 {
		billionLaughs += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	references := shop // with 100 paths that would each get a copy of "item"
	for i := range 100 {
		references += fmt.Sprintf("  /%d: {$ref: '#/item'}\n", i)
	}
	endless := func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, shop)
		for r.Context().Err() == nil {
			io.WriteString(w, " ")
			http.NewResponseController(w).Flush()
			time.Sleep(100 * time.Millisecond)
		}
	}

	tests := []struct {
		name      string
		document  http.HandlerFunc
		wantCause string // in the log
	}{
		{"error", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(502) }, "got 502"},
		{"reset", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "upstream failed"},
		{"redirect", http.RedirectHandler("/spec", http.StatusFound).ServeHTTP, "got 302"},
		{"empty", serve(""), "is empty"},
		{"HTML", serve("<html></html>"), "the field openapi"},
		{"null", serve("null"), "the field openapi"},
		{"cut", serve(`{"openapi": "3.`), "JSON or YAML"},
		{"no paths", serve(`{"openapi": "3.0.0", "paths": 1, "servers": [1], "components": []}`), "serves none"},
		{"large", serve(shop + strings.Repeat(" ", 4<<20)), "at most 4194304 bytes"},
		{"many values", serve("[" + strings.Repeat("{},", 300_000) + "{}]"), "keys and values"},
		{"aliases", serve(shop + billionLaughs), "aliases"},
		// 1,000 copies of 5,000 bytes are more than 4 MiB.
		{"long alias", serve("[&a " + strings.Repeat("a", 5000) + strings.Repeat(", *a", 1000) + "]"), "aliases"},
		{"long tags", serve("%TAG ! long\n---" + shop), "TAG directive"},
		{"cycle", serve(shop + "a: &a [*a]"), "aliases"},
		// 100 copies of these items have 5 MB, and 500,000 values.
		{"long item", serve(references + "item: {a: " + strings.Repeat("a", 50_000) + "}"), "references"},
		{"large item", serve(references + "item: {a: [" + strings.Repeat("1,", 5000) + "]}"), "references"},
		{name: "endless", document: endless}, // a timeout, in any words
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			good := harness.StartUpstream(t)
			good.Handle(serve(shop))
			node := startNode(t, test.document, `
routes:
  - {name: bad, path: /bad/*, strip_prefix: /bad, breaker: {failures: 1}}
  - {name: good, path: /items, upstream: "`+good.URL+`"}
`)

			node.Get("/openapi.json?api=bad").CheckProblem(t, 502, "upstream-failed")

			// The failure counts neither in the route's metrics, nor for its breaker.
			for line := range strings.Lines(node.MetricsPage().Body) {
				isFailure := strings.Contains(line, `route="bad"`) && strings.Contains(line, `"5xx"`)
				if isFailure && !strings.HasSuffix(line, " 0\n") {
					t.Errorf("the route seems to fail: %s", line)
				}
			}
			for _, path := range []string{"/bad/items", "/openapi.json?api=good"} {
				if resp := node.Get(path); resp.Status != 200 {
					t.Errorf("%s: got %d %s, want 200", path, resp.Status, resp.Body)
				}
			}

			if line := nodetest.WaitForLog(t, node, "routes[0].openapi"); !strings.Contains(line, test.wantCause) {
				t.Errorf("the log has %s, want %q", line, test.wantCause)
			}
		})
	}
}

// The result of a fetch, even a failure, serves all readers for 10 s. So the fetch must have nothing of one reader.
func TestReadersShareOneFetch(t *testing.T) {
	t.Parallel()
	var fetches atomic.Int64
	upstream := startUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Key") != "1" || r.Header.Get("Cookie") != "" || r.URL.RawQuery != "v=3" {
			t.Errorf("got %s with %v, want the query and headers of the route only", r.URL, r.Header)
		}
		if fetches.Add(1) > 1 { // the first document is empty, and so invalid
			io.WriteString(w, shop)
		}
	})
	clock := testutil.NewClock(time.Now())
	node := harness.StartWithClock(t, configFile(`
routes:
  - name: shop
    path: /*
    openapi: "/spec?v=3"
    request_headers: {set: {X-Key: "1"}}
`), clock.Now, upstream)

	readFiveTimesAtOnce := func(wantStatus int) {
		var readers sync.WaitGroup
		for range 5 {
			readers.Go(func() {
				if got := node.Get("/openapi.json?api=shop", "Cookie", "a=b").Status; got != wantStatus {
					t.Errorf("got status %d, want %d", got, wantStatus)
				}
			})
		}
		readers.Wait()
	}

	readFiveTimesAtOnce(502) // the first fetch, of the empty document
	clock.Advance(10 * time.Second)
	readFiveTimesAtOnce(200)

	if got := fetches.Load(); got != 2 {
		t.Errorf("the upstream got %d requests, want 2", got)
	}
}

// The access rules of a route apply to its document, but its response_headers and its compression do not.
func TestRouteDoesNotChangeTheResponseWithItsDocument(t *testing.T) {
	t.Parallel()
	large := strings.Replace(shop, "Shop", strings.Repeat("Shop", 1000), 1) // worth compressing
	node := startNode(t, serve(large), `
routes:
  - name: shop
    path: /*
    hosts: [shop.test]
    compress: true
    response_headers: {set: {Content-Type: text/html, Cache-Control: public}}
`)

	resp := node.Get("/openapi.json?api=shop", "Accept-Encoding", "gzip")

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

func TestOpenAPIKeyMustBeAPathAtTheRoutesUpstream(t *testing.T) {
	t.Parallel()
	for route, want := range map[string]string{
		`{path: /a, openapi: "http://b/spec"}`:      "must be a path",
		`{path: /a, openapi: "//b/spec"}`:           "must be a path",
		`{path: /a, openapi: "/spec?a\r\nb"}`:       "must be a path",
		`{path: /a, openapi: /spec, respond: {}}`:   "must be in a route with an upstream",
		`{path: /a, openapi: /spec, query: {a: b}}`: "must be in the route without",
	} {
		t.Run(testutil.CaseName(route), func(t *testing.T) {
			text := `
defaults: {upstream: "http://a"}
routes:
  - ` + route

			_, err := config.Parse([]byte(text), func(string) (string, bool) { return "", false })

			if err == nil || !strings.Contains(err.Error(), "openapi: "+want) {
				t.Errorf("%s: got %v, want %q", route, err, want)
			}
		})
	}
}
