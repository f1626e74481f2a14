package operations

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/gorillamux"

	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// openAPIChecker compares responses of a node with its own /openapi.json.
type openAPIChecker struct {
	t      *testing.T
	doc    *openapi3.T
	router routers.Router
	seen   map[string]bool // codes of error responses
}

// newOpenAPIChecker fetches the node's document, and fails if it is not valid OpenAPI.
func newOpenAPIChecker(t *testing.T, node *harness.Node) *openAPIChecker {
	t.Helper()
	doc, err := openapi3.NewLoader().LoadFromData([]byte(node.Get("/openapi.json").Body))
	if err != nil {
		t.Fatal(err)
	}
	if err := doc.Validate(t.Context()); err != nil {
		t.Fatal(err)
	}
	router, err := gorillamux.NewRouter(doc)
	if err != nil {
		t.Fatal(err)
	}
	return &openAPIChecker{t: t, doc: doc, router: router, seen: map[string]bool{}}
}

// check expects the status, and compares the response with what is documented for an operation such as "GET /a".
func (c *openAPIChecker) check(resp harness.Response, operation string, status int) {
	c.t.Helper()
	method, path, _ := strings.Cut(operation, " ")
	if resp.Status != status {
		c.t.Errorf("%s %s: status %d, want %d: %s", method, path, resp.Status, status, resp.Body)
		return
	}

	req, err := http.NewRequestWithContext(c.t.Context(), method, path, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	route, parameters, err := c.router.FindRoute(req)
	if err != nil {
		c.t.Errorf("%s %s is not documented: %v", method, path, err)
		return
	}

	if status >= 400 && route.Operation.Responses.Status(status) == nil { // others are the upstream's
		c.t.Errorf("%s %s: status %d is not documented", method, path, status)
	}
	c.validate(resp, &openapi3filter.RequestValidationInput{Request: req, PathParams: parameters, Route: route})
}

// checkShared compares the response to a request for an undocumented path. The document has a shared
// response for each status.
func (c *openAPIChecker) checkShared(resp harness.Response, status int) {
	c.t.Helper()
	documented := c.doc.Components.Responses[fmt.Sprintf("Problem%d", status)]
	if resp.Status != status || documented == nil {
		c.t.Errorf("status %d %s, want %d; documented: %t", resp.Status, resp.Body, status, documented != nil)
		return
	}

	op := openapi3.NewOperation()
	op.Responses = openapi3.NewResponses(openapi3.WithStatus(status, documented))
	req, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, "/", nil)
	if err != nil {
		c.t.Fatal(err)
	}
	c.validate(resp, &openapi3filter.RequestValidationInput{
		Request: req,
		Route: &routers.Route{
			Spec:      c.doc,
			Operation: op,
			Method:    http.MethodGet,
			PathItem:  &openapi3.PathItem{Get: op},
		},
	})
}

// validate checks the headers and the body against the schema, and records the code of an error response.
func (c *openAPIChecker) validate(resp harness.Response, request *openapi3filter.RequestValidationInput) {
	c.t.Helper()
	err := openapi3filter.ValidateResponse(c.t.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: request,
		Status:                 resp.Status,
		Header:                 resp.Header,
		Body:                   io.NopCloser(bytes.NewReader([]byte(resp.Body))),
		Options:                &openapi3filter.Options{IncludeResponseStatus: true},
	})
	if err != nil {
		c.t.Errorf("%s %s: %d %s differs from the document: %v",
			request.Request.Method, request.Request.URL, resp.Status, resp.Body, err)
	}

	for _, e := range problem.All() {
		if strings.Contains(resp.Body, `"code":"`+e.Code+`"`) {
			c.seen[e.Code] = true
		}
	}
}

const errorRoutes = `
defaults: {max_body_bytes: 1000}
routes:
  - {path: "/open/:id/*", upstream: "${UPSTREAM}", methods: [GET, POST], rate_limit: {rps: 100}}
  - {path: "/open/:id/admin", upstream: "${UPSTREAM}"}
  - {path: "/slow", upstream: "${UPSTREAM}", timeout_ms: 50}
  - {path: "/users/*", upstream: "${UPSTREAM}", auth_required: true, require: {scope: admin}}
  - {path: "/far", upstream: "${UPSTREAM}", deny: ["127.0.0.0/8"]}
  - {path: "/few", upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day}}
  - {path: "/daily", upstream: "${UPSTREAM}", rate_limit: [{quota: 1, per: day}]}
  - {path: "/single/*", upstream: "${UPSTREAM}", rate_limit: [{concurrency: 1}]}
  - {path: "/stored", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/chat", upstream: "${UPSTREAM}", require: {json: {model: small}}}
  - path: /dead
    upstream: "http://127.0.0.1:1"
    breaker: {failures: 3, failure_ratio: 1, open_ms: 600000} # failure_ratio allows no trials
`

// The test provokes each error that it can, and validates the response against the node's own /openapi.json.
func TestErrorResponsesMatchOpenAPI(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, errorRoutes)
	spec := newOpenAPIChecker(t, node)
	get := func(path string, wantStatus int, headers ...string) {
		t.Helper()
		spec.check(node.Get(path, headers...), "GET "+path, wantStatus)
	}
	raw := func(request string) harness.Response { return harness.RequestRaw(t, node.Addr, request) }

	// Malformed or ambiguous requests. Trailers are not supported, and the MOVE has its destination in another route.
	get("/users/%2e%2e", 400)
	get("/open/1/ADMIN", 400) // some servers would take it for /open/:id/admin
	spec.check(raw("GET /open/1/x HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n"), "GET /open/1/x", 400)
	spec.check(raw("GET /open/1/x HTTP/1.1\r\nHost: a\r\nTrailer: X-A\r\n\r\n"), "GET /open/1/x", 400)
	spec.check(harness.Request(t, "MOVE", node.URL("/far"), "", "Destination", "/few"), "GET /far", 400)
	spec.checkShared(raw("GET /open/1/x HTTP/1.2\r\nHost: a\r\n\r\n"), 505)
	spec.checkShared(raw("GET /open/1/x HTTP/2.0\r\nHost: a\r\n\r\n"), 505)

	// Access control. Alice lacks the scope admin.
	alice := "Bearer " + harness.Token(t, "alice")
	get("/users/1", 401)
	get("/users/1", 401, "Authorization", "Bearer x")
	get("/users/1", 400, "Authorization", alice, "Authorization", "Bearer another") // two tokens
	get("/users/1", 403, "Authorization", alice)
	get("/far", 403)

	// Bodies that a route with require.json refuses.
	post := func(body string, wantStatus int, headers ...string) {
		t.Helper()
		spec.check(harness.Request(t, "POST", node.URL("/chat"), body, headers...), "POST /chat", wantStatus)
	}
	post(`{"model": `, 400, "Content-Type", "application/json")
	post(`{"model": "large"}`, 403, "Content-Type", "application/json")
	post(`{"model": "small"}`, 415, "Content-Type", "text/plain")
	post(`{"model": "small"}`, 415, "Content-Type", "application/json", "Content-Encoding", "gzip")

	// No such route or method.
	spec.checkShared(node.Get("/nowhere"), 404)
	spec.checkShared(harness.Request(t, "DELETE", node.URL("/open/1/x"), ""), 405)
	spec.checkShared(harness.Request(t, "DELETE", node.URL("/health"), ""), 405)

	// The body exceeds the 1,000 bytes of errorRoutes, and the header the 2 KiB of nodetest.ConfigFile.
	body := strings.Repeat("x", 1001)
	spec.check(raw("POST /open/1/x HTTP/1.1\r\nHost: a\r\nContent-Length: 1001\r\n\r\n"+body), "POST /open/1/x", 413)
	value := strings.Repeat("x", 4096)
	spec.check(raw("GET /open/1/x HTTP/1.1\r\nHost: a\r\nX-Big: "+value+"\r\n\r\n"), "GET /open/1/x", 431)

	// Three failures open the breaker.
	for range 3 {
		get("/dead", 502)
	}
	get("/dead", 503)

	// A rate, a quota and a concurrency limit of one request each.
	node.Get("/few")
	get("/few", 429)
	node.Get("/daily")
	get("/daily", 429)
	release := nodetest.HoldRequest(t, node, upstream, "/single/x")
	get("/single/x", 429)
	release()

	// An overloaded node.
	release = nodetest.HoldRequest(t, node, upstream, "/open/1/x")
	nodetest.Reload(t, node, nodetest.ConfigFile(errorRoutes, "max_in_flight: 1"))
	get("/open/1/x", 503)
	nodetest.Reload(t, node, nodetest.ConfigFile(errorRoutes))
	release()

	// No stored response, and no response in time.
	get("/stored", 504, "Cache-Control", "only-if-cached")
	upstream.Fail("delay_ms=600000")
	get("/slow", 504)

	// An address that the operator has blocked.
	node.Token = "a-token-for-the-admin-port"
	withToken := strings.Replace(nodetest.ConfigFile(errorRoutes), "admin: {", "admin: {token: "+node.Token+", ", 1)
	nodetest.Reload(t, node, withToken)
	node.AdminRequest("POST", "/blocks", `{"address": "127.0.0.1", "for_s": 3600}`)
	get("/far", 403)

	// The other errors need a slow or faulty client, a service that is down, many connections, middleware or a bug.
	notProvoked := []string{
		"request-timeout", "client-closed-request", "keys-unavailable", "auth-unavailable", "usage-unavailable",
		"quota-unavailable", "too-many-connections", "internal", "no-upstream",
		"bad-usage-query", // see TestOwnHistoryMatchesOpenAPI
	}
	for _, p := range problem.All() {
		if !spec.seen[p.Code] && !slices.Contains(notProvoked, p.Code) {
			t.Errorf("%d %s did not occur", p.Status, p.Code)
		}
	}
}

// All error responses are documented, even the rare ones, and nothing else is.
func TestEveryErrorResponseIsInOpenAPI(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, errorRoutes)
	spec := newOpenAPIChecker(t, node)

	// The body of each error matches the shared response for its status.
	exists := map[string]bool{}
	for _, e := range problem.All() {
		if e == problem.ClientClosedRequest {
			continue // only in logs and metrics
		}
		exists[fmt.Sprint(e.Status, e.Code)] = true
		header := http.Header{
			"Content-Type":     {"application/problem+json"},
			"X-Request-Id":     {"id"},
			"Allow":            {"GET"},
			"Www-Authenticate": {"Bearer"},
		}
		spec.checkShared(harness.Response{Status: e.Status, Header: header, Body: string(e.Body("id"))}, e.Status)
	}

	// Each code that a shared response lists belongs to an error.
	for name, r := range spec.doc.Components.Responses {
		var status int
		if _, err := fmt.Sscanf(name, "Problem%d", &status); err != nil {
			continue
		}
		schema := r.Value.Content["application/problem+json"].Schema.Value // allOf: any problem, and these codes
		for _, code := range schema.AllOf[1].Value.Properties["code"].Value.Enum {
			if !exists[fmt.Sprint(status, code)] {
				t.Errorf("%d %s is documented, but does not exist", status, code)
			}
		}
	}
}

// It is not parallel, because body decoders are global.
func TestBuiltinEndpointsMatchOpenAPI(t *testing.T) {
	node, _ := nodetest.Start(t, errorRoutes, nodetest.PublicMetrics)
	spec := newOpenAPIChecker(t, node)
	// The validator needs a decoder for the HTML of /docs.
	openapi3filter.RegisterBodyDecoder("text/html", openapi3filter.FileBodyDecoder)
	defer openapi3filter.UnregisterBodyDecoder("text/html")

	for _, path := range []string{"/health", "/ready", "/metrics", "/docs", "/openapi.json", "/few"} {
		spec.check(node.Get(path), "GET "+path, 200)
	}

	// The second request to /few exceeds its limit of one a day.
	resp := node.Get("/few")
	spec.check(resp, "GET /few", 429)
	for _, name := range []string{
		"Retry-After", "RateLimit", "RateLimit-Policy",
		"X-RateLimit-Limit", "X-RateLimit-Remaining", "X-RateLimit-Reset",
	} {
		if resp.Header.Get(name) == "" {
			t.Errorf("a 429 does not have %s, which is documented", name)
		}
	}
}

// The schema must allow both kinds of quota: one with numbers, and an unlimited one, whose limit is null.
func TestOwnUsageMatchesOpenAPI(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [{name: a, key_by: user, quota: 5, per: day}, {name: b, key_by: user, quota: unlimited, per: day}]}
routes: [{path: /usage, auth_required: true, plans: off, respond: {usage: [a, b]}}]
`)
	spec := newOpenAPIChecker(t, node)

	if spec.doc.Paths.Find("/usage").Get.Responses.Status(200) == nil {
		t.Fatal("the response is not documented")
	}
	spec.check(node.Get("/usage", "Authorization", "Bearer "+harness.Token(t, "alice")), "GET /usage", 200)
}

// The quota never resets, so its resets_at is null.
func TestOwnHistoryMatchesOpenAPI(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: {name: credits, key_by: user, quota: 5, per: lifetime, history_days: 7}}
routes:
  - {path: "/:version/usage", auth_required: true, plans: off, respond: {usage: [credits]}}
  - {path: /api, auth_required: true, respond: {}}
`)
	spec := newOpenAPIChecker(t, node)
	alice := []string{"Authorization", "Bearer " + harness.Token(t, "alice")}
	node.Get("/api", alice...)

	var parameters []string
	for _, parameter := range spec.doc.Paths.Find("/{version}/usage").Get.Parameters {
		parameters = append(parameters, parameter.Value.Name)
	}
	if want := []string{"version", "by", "from", "to"}; !slices.Equal(parameters, want) {
		t.Errorf("got the parameters %q, want %q", parameters, want)
	}

	resp := node.Get("/v1/usage?by=day", alice...)
	if !strings.Contains(resp.Body, `"resets_at":null,"history":[{`) {
		t.Errorf("got %s, want no reset and a row", resp.Body)
	}
	spec.check(resp, "GET /v1/usage", 200)
	spec.check(node.Get("/v1/usage?by=week", alice...), "GET /v1/usage", 400)
}
