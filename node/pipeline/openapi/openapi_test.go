package openapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// overlappingRoutes have wildcards and parameters that lead to the same paths.
const overlappingRoutes = `
jwt: {secret: some-secret}
routes:
  - path: "/users/*"
    upstream: "http://a"
    methods: [GET, POST]
    auth_required: true
    rate_limit: {rps: 5, burst: 9, key_by: user}
  - {path: "/users/*", upstream: "http://a", methods: [DELETE]}
  - {path: "/exact", upstream: "http://a"}
  - {path: "/*", upstream: "http://a", methods: [GET]}
  - {path: "/users/:id", upstream: "http://a", methods: [GET, PUT], auth_required: false}
  - {path: "/users/path", upstream: "http://a", methods: [GET]}
  - {path: "/users/:name/*", upstream: "http://a", methods: [GET], auth_required: false}
  - {path: "/shops/*/:path/*", upstream: "http://a", methods: [GET]}
  - {path: "/exact", upstream: "http://a", methods: [GET], hosts: ["b.example"]}
`

// parse returns a valid configuration.
func parse(t *testing.T, text string) *config.Config {
	t.Helper()
	cfg, err := config.Parse([]byte(text), func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// generate returns the document for a configuration, as JSON.
func generate(t *testing.T, configuration string) []byte {
	t.Helper()
	text, err := Document(parse(t, configuration), "v1")
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// decodedDocument has the parts of a document that the tests look at.
type decodedDocument struct {
	OpenAPI string
	Paths   map[string]map[string]struct { // by path and method
		OperationID string `json:"operationId"`
		Description string
		Parameters  []struct{ Name, In string }
		Security    []map[string][]string
		Responses   map[string]any
	}
}

// generateAndDecode returns the document for a configuration.
func generateAndDecode(t *testing.T, configuration string) (doc decodedDocument) {
	t.Helper()
	if err := json.Unmarshal(generate(t, configuration), &doc); err != nil {
		t.Fatal(err)
	}
	return doc
}

// A route that ends in /* serves two paths: its prefix, and all below it. That * is called {path}, or {rest_of_path} if
// the name is taken, and a * in the middle {part1}. /exact has a route without methods, so it gets all usual ones.
func TestDocumentHasTheMethodsOfAllRoutesForAPath(t *testing.T) {
	t.Parallel()

	doc := generateAndDecode(t, overlappingRoutes)

	if doc.OpenAPI != "3.0.3" {
		t.Errorf("openapi is %q, want 3.0.3", doc.OpenAPI)
	}
	for path, want := range map[string][]string{
		"/users":                               {"delete", "get", "post"},
		"/users/{id}":                          {"delete", "get", "post", "put"}, // of /users/:id and /users/*
		"/users/{name}/{path}":                 {"get"},
		"/users/path":                          {"get"},
		"/shops/{part1}/{path}":                {"get"},
		"/shops/{part1}/{path}/{rest_of_path}": {"get"},
		"/exact":                               {"delete", "get", "head", "options", "patch", "post", "put"},
		"/":                                    {"get"},
		"/{path}":                              {"get"},
		"/health":                              {"get"}, // is built in
	} {
		if got := slices.Sorted(maps.Keys(doc.Paths[path])); !slices.Equal(got, want) {
			t.Errorf("%s has %v, want %v", path, got, want)
		}
	}
}

func TestOperationsDescribeTheRulesOfTheirRoute(t *testing.T) {
	t.Parallel()
	// For /users/*, GET needs a token and has {rps: 5, burst: 9, key_by: user}. DELETE has a route without rules.
	doc := generateAndDecode(t, overlappingRoutes)

	// This route needs a token, and has a rate limit.
	protected := doc.Paths["/users"]["get"]
	if len(protected.Security) != 1 || len(protected.Parameters) != 0 {
		t.Errorf("GET /users is %+v, want one way to log in, and no parameters", protected)
	}
	if protected.Responses["401"] == nil || protected.Responses["429"] == nil {
		t.Errorf("GET /users has the responses %v, want 401 and 429", protected.Responses)
	}
	if want := "At most 5 requests per second for each user, burst 9."; protected.Description != want {
		t.Errorf("GET /users has the description %q, want %q", protected.Description, want)
	}

	// This one is open. A 429 is possible on every route.
	open := doc.Paths["/users/{id}"]["delete"]
	if len(open.Security) != 0 || open.Responses["401"] != nil || open.Responses["429"] == nil {
		t.Errorf("DELETE /users/{id} is %+v, want no security, no 401, and a 429", open)
	}
}

// OpenAPI demands this, and overlapping routes could easily violate it.
func TestPathsOperationIDsAndParametersAreUnique(t *testing.T) {
	t.Parallel()
	doc := generateAndDecode(t, overlappingRoutes)

	seenShapes := map[string]bool{}
	seenIDs := map[string]bool{}
	for path, operations := range doc.Paths {
		shape := parameterName.ReplaceAllString(path, "{}")
		if seenShapes[shape] {
			t.Errorf("another path differs from %s only in its parameter names", path)
		}
		seenShapes[shape] = true

		for method, operation := range operations {
			if seenIDs[operation.OperationID] {
				t.Errorf("%s %s: operationId %q is not unique", method, path, operation.OperationID)
			}
			seenIDs[operation.OperationID] = true

			// The operation declares exactly the parameters in its path.
			for _, parameter := range operation.Parameters {
				if parameter.In != "path" || strings.Count(path, "{"+parameter.Name+"}") != 1 {
					t.Errorf("%s %s declares %+v", method, path, parameter)
				}
			}
			if got, want := len(operation.Parameters), strings.Count(path, "{"); got != want {
				t.Errorf("%s %s declares %d parameters, want %d", method, path, got, want)
			}
		}
	}
}

// validDocument returns the document. It fails the test unless another library finds it valid.
func validDocument(t *testing.T, configuration string) *openapi3.T {
	t.Helper()
	text := generate(t, configuration)

	doc, err := openapi3.NewLoader().LoadFromData(text)
	if err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	if err := doc.Validate(t.Context()); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return doc
}

// Another library must load and validate the document: with overlapping routes, without any, and with built-in
// endpoints that are off or only for the admin port.
func TestDocumentIsValid(t *testing.T) {
	t.Parallel()
	validDocument(t, overlappingRoutes)
	validDocument(t, "routes: []")
	validDocument(t, "server: {builtin: {docs: off, metrics: admin}}")
}

// A document can have only one GET /a, so it describes the first such route.
func TestHostsAreListedAsServers(t *testing.T) {
	t.Parallel()
	doc := validDocument(t, `
routes:
  - {path: /a, upstream: "http://a", methods: [GET], hosts: ["a.example", "*.b.example"]}
  - {path: /a, upstream: "http://b", methods: [GET], hosts: ["c.example"]}
  - {path: /b, upstream: "http://b"}
`)

	var got []string
	for _, server := range *doc.Paths.Find("/a").Get.Servers {
		got = append(got, server.URL)
	}
	if want := []string{"//a.example", "//{name}.b.example"}; !slices.Equal(got, want) {
		t.Errorf("servers of /a are %v, want %v", got, want)
	}

	if servers := doc.Paths.Find("/b").Get.Servers; servers != nil {
		t.Errorf("servers of /b are %v, want none of its own", *servers)
	}
}

// The configuration is the config.yaml of the repository, with an API key and with a route that requires a scope.
func TestDocumentOfTheShippedConfigurationIsComplete(t *testing.T) {
	t.Parallel()
	shipped := string(testutil.Must(os.ReadFile("../../../config.yaml")))

	doc := validDocument(t, strings.Replace(shipped, "\nroutes:\n", `
api_keys: [{name: shop, hash: "sha256:`+strings.Repeat("0", 64)+`"}]
routes:
  - {path: "/api/orders/*", upstream: "http://orders", auth_required: true, require: {scope: "orders:read"}}
`, 1))

	// This route of config.yaml needs credentials, has a rate limit and an upstream. So all these errors can occur.
	post := doc.Paths.Find("/api/users/{path}").Post
	for _, status := range []int{401, 404, 405, 413, 429, 502, 503, 504} {
		resp := post.Responses.Status(status)
		if resp == nil {
			t.Fatalf("POST /api/users/{path} has no response %d", status)
		}
		if resp.Value.Content["application/problem+json"] == nil || resp.Value.Headers["X-RateLimit-Remaining"] == nil {
			t.Errorf("its response %d lacks the problem document or the headers of the rate limit", status)
		}
	}

	want := "Forwarded unchanged; at most 4194304 bytes" // the default of max_body_bytes, 4 MiB
	if post.RequestBody == nil || post.RequestBody.Value.Description != want {
		t.Errorf("its body is %+v, want %q", post.RequestBody, want)
	}
	if ways := *post.Security; len(ways) != 2 || ways[0]["bearer"] == nil || ways[1]["apiKey"] == nil {
		t.Errorf("its security is %v, want bearer or apiKey", ways)
	}

	if doc.Paths.Find("/api/orders/{path}").Get.Responses.Status(403) == nil {
		t.Error("GET /api/orders/{path} has no response 403, though it requires a scope")
	}
}

// A browser must be able to show the document.
func TestDocumentOfManyRoutesIsSmall(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	text.WriteString("routes:\n")
	for i := range 1000 {
		const route = `  - {path: "/service-%d/*", upstream: "http://a", methods: [GET, POST], rate_limit: {rps: 5}}`
		fmt.Fprintf(&text, route+"\n", i)
	}

	size := len(generate(t, text.String()))

	// The bound is a budget, about 6 kB for each route, and not a calculated size.
	if size > 6<<20 {
		t.Errorf("the document has %d bytes, want at most 6 MiB", size)
	}
}

func TestSecurityListsTheConfiguredWaysToLogIn(t *testing.T) {
	t.Parallel()
	const (
		jwt     = "jwt: {secret: x}\n"
		apiKeys = `
api_keys: [{name: a, hash: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}]
`
	)
	tests := []struct{ name, config, want string }{
		{"an open route", `routes: [{path: /a, upstream: "http://a"}]`, `null`},
		{"tokens", jwt + `routes: [{path: /a, upstream: "http://a", auth_required: true}]`, `[{"bearer":[]}]`},
		{"API keys", apiKeys + `routes: [{path: /a, upstream: "http://a", auth_required: true}]`, `[{"apiKey":[]}]`},
		{
			name:   "both, or nothing",
			config: jwt + apiKeys + `routes: [{path: /a, upstream: "http://a", auth_optional: true}]`,
			want:   `[{"bearer":[]},{"apiKey":[]},{}]`, // in OpenAPI, {} means without credentials
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := parse(t, test.config)

			got, err := json.Marshal(securityRequirements(cfg, &cfg.Routes[0]))

			if err != nil || string(got) != test.want {
				t.Errorf("got %s and %v, want %s", got, err, test.want)
			}
		})
	}
}

// The gateway cannot know what a middleware sends. In OpenAPI, the response "default" stands for any status.
func TestMiddlewareCanRespondWithAnyStatus(t *testing.T) {
	t.Parallel()
	route := &config.Route{Path: []string{"/a"}, Middleware: []string{"a"}}

	responses := routeOperation(&config.Config{}, route).Responses

	if len(responses) != 1 || responses["default"] == nil {
		t.Errorf("got %v, want only the default", responses)
	}
}

func TestRoutesThatReadJSONListTheirErrors(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name             string
		keys             string
		want403, want415 bool
	}{
		{
			name: "no field",
			keys: `upstream: "http://a"`,
		},
		{
			name:    "require.json",
			keys:    `upstream: "http://a", require: {json: {model: small}}`,
			want403: true,
			want415: true,
		},
		{
			name:    "a limit",
			keys:    `upstream: "http://a", max_body_bytes: 99, rate_limit: {key_by: "json:model", rps: 1}`,
			want415: true,
		},
		{
			name:    "an upstream for the remaining requests",
			keys:    `upstreams: [{url: "http://a"}, {url: "http://b", if_json: {model: large}}]`,
			want415: true,
		},
		{
			name:    "only conditional upstreams",
			keys:    `upstreams: [{url: "http://b", if_json: {model: large}}]`,
			want403: true,
			want415: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			doc, err := openapi3.NewLoader().LoadFromData(generate(t, "routes: [{path: /a, "+test.keys+"}]"))
			if err != nil {
				t.Fatal(err)
			}

			post := doc.Paths.Find("/a").Post
			for status, want := range map[int]bool{400: true, 403: test.want403, 415: test.want415} {
				if got := post.Responses.Status(status) != nil; got != want {
					t.Errorf("the status %d is listed: %t, want %t", status, got, want)
				}
			}
			if isOnlyJSON := len(post.RequestBody.Value.Content) == 1; isOnlyJSON != test.want415 {
				t.Errorf("the body must be JSON: %t, want %t", isOnlyJSON, test.want415)
			}
		})
	}
}
