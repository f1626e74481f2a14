package jsonfields

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// readingRoute uses the fields model, params.tool_name and stream, and admits any of their values.
const readingRoute = `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 65536
    rate_limit: {key_by: ["json:model", "json:params.tool_name"], rate: 1000, per: day, if_json: {stream: true}}
`

// withNames returns an object with that many names, of which the last is model.
func withNames(count int) string {
	var members strings.Builder
	for i := range count - 1 {
		fmt.Fprintf(&members, `"n%d": 0, `, i)
	}
	return "{" + members.String() + `"model": "small"}`
}

// withDepth returns an object that is nested that many levels deep.
func withDepth(levels int) string {
	return `{"a": ` + strings.Repeat("[", levels-1) + strings.Repeat("]", levels-1) + "}"
}

func TestAmbiguousBodyIsRefused(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, body string }{
		{"invalid JSON", `{model: "large"}`},
		{"unfinished JSON", `{"model": "small"`},
		{"only spaces", "  "},
		{"a byte order mark", "\ufeff" + forSmall},
		{"a comment", `{"model": "small" /*, "model": "large" */}`},
		{"text after it", forSmall + "&model=large"},
		{"a second object", forSmall + "\n" + forLarge},
		{"a batch", "[" + forSmall + "," + forLarge + "]"},
		{"a string at the top", `"{\"model\": \"large\"}"`},
		{"an array along the path", `{"params": [{"tool_name": "search"}]}`},
		{"a string along the path", `{"params": "search"}`},
		{"the name twice", `{"model": "small", "model": "large"}`},
		{"the name twice, once escaped", `{"model": "small", "m\u006fdel": "large"}`},
		{"the name twice, once with null", `{"model": null, "model": "large"}`},
		{"the name twice, far apart", `{"model": "large", ` + promptOfSize(50_000)[1:]},
		{"an object of the path twice", `{"params": {}, "params": {"tool_name": "search"}}`},
		{"another case", `{"Model": "large"}`},
		{"another case beside the name", `{"model": "small", "MODEL": "large"}`},
		{"a long s", `{"paramſ": {"tool_name": "search"}}`},
		{"a dash for an underscore", `{"params": {"tool-name": "search"}}`},
		{"camel case", `{"params": {"toolName": "search"}}`},
		{"1,001 names", withNames(1001)},
		{"a control character in a name", `{"model\u0000": "large"}`},
		{"an array as the value", `{"model": ["large"]}`},
		{"an object as the value", `{"model": {"$ne": ""}}`},
		{"a boolean as the value", `{"model": true}`},
		{"a fraction as the value", `{"model": 1.0}`},
		{"an integer that JavaScript rounds", `{"model": 9007199254740993}`},
		{"a control character in the value", `{"model": "large\u0000"}`},
		{"half an emoji in the value", `{"model": "large\ud83d"}`},
		{"invalid UTF-8 in the value", "{\"model\": \"large\xff\"}"},
		{"a value of 1,025 bytes", `{"model": "` + strings.Repeat("m", 1025) + `"}`},
		{"a number for a boolean", `{"stream": 1}`},
		{"a string for a boolean", `{"stream": "true"}`},
		{"129 levels", withDepth(129)},
	}
	node, upstream := nodetest.Start(t, readingRoute)

	for _, via := range transports() {
		for _, test := range tests {
			t.Run(via.name+"/"+test.name, func(t *testing.T) {
				via.post(t, node, "/a", test.body, asJSON).CheckProblem(t, 400, "bad-json")
			})
		}
	}

	expectReceived(t, upstream, 0)
}

func TestBodyThatIsNotPlainJSONIsRefused(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		headers  []string
		wantCode string
	}{
		{"no type", nil, "not-json"},
		{"a form", []string{"Content-Type: application/x-www-form-urlencoded"}, "not-json"},
		{"an upload", []string{"Content-Type: multipart/form-data; boundary=b"}, "not-json"},
		{"text", []string{"Content-Type: text/plain"}, "not-json"},
		{"a longer type", []string{"Content-Type: application/json-seq"}, "not-json"},
		{"a list of types", []string{asJSON + ", application/x-www-form-urlencoded"}, "not-json"},
		{"a form in a parameter", []string{asJSON + "; a=x-www-form-urlencoded"}, "not-json"},
		{"UTF-16", []string{asJSON + "; charset=utf-16"}, "not-json"},
		{"UTF-7", []string{asJSON + `; CHARSET="utf-7"`}, "not-json"},
		{"two charsets", []string{asJSON + "; charset=utf-8; charset=utf-7"}, "not-json"},
		{"only an alias of the header", []string{"Content_Type: application/json"}, "not-json"},
		{"gzip", []string{asJSON, "Content-Encoding: gzip"}, "encoded-body"},
		{"two encodings", []string{asJSON, "Content-Encoding: identity", "Content-Encoding: br"}, "encoded-body"},
	}
	node, upstream := nodetest.Start(t, readingRoute)

	for _, via := range transports() {
		for _, test := range tests {
			t.Run(via.name+"/"+test.name, func(t *testing.T) {
				via.post(t, node, "/a", forSmall, test.headers...).CheckProblem(t, 415, test.wantCode)
			})
		}
	}

	expectReceived(t, upstream, 0)
}

// As JSON, the body asks for the small model, and as a form for the large one. CGI and WSGI servers read Content_Type
// as Content-Type, and some servers take a body without a type for a form. So the gateway must refuse the request, or
// else tell the upstream nothing but that it is JSON.
func TestUpstreamGetsOnlyTheTypeThatWasChecked(t *testing.T) {
	t.Parallel()
	const (
		body = `{"model": "small", "x": "&model=large&"}`
		form = "application/x-www-form-urlencoded"
	)
	tests := []struct {
		name        string
		headers     []string
		isHTTP1Only bool
	}{
		{name: "a form after JSON", headers: []string{asJSON, "Content-Type: " + form}},
		{name: "a form before JSON", headers: []string{"Content-Type: " + form, asJSON}},
		{name: "an alias of the type", headers: []string{asJSON, "Content_Type: " + form}},
		{name: "an alias of the encoding", headers: []string{asJSON, "Content_Encoding: br"}},
		{name: "the type is hop-by-hop", headers: []string{asJSON, "Connection: Content-Type"}, isHTTP1Only: true},
	}
	node, _ := nodetest.Start(t, readingRoute)

	for _, test := range tests {
		for _, via := range transports() {
			if test.isHTTP1Only && !strings.HasPrefix(via.name, "HTTP1") {
				continue
			}

			t.Run(test.name+"/"+via.name, func(t *testing.T) {
				resp := via.post(t, node, "/a", body, test.headers...)

				if isRefused := slices.Contains([]int{400, 415}, resp.Status); !isRefused {
					nodetest.CheckHeaders(t, "at the upstream", nodetest.Received(t, resp).Headers, map[string]string{
						"Content-Type":     "application/json",
						"Content_Type":     "",
						"Content_Encoding": "",
					})
				}
			})
		}
	}
}

func TestFieldInTheQueryIsRefused(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, readingRoute)

	for _, query := range []string{
		"model=large", "a=1&model", "a=1;model=large", "m%6Fdel=large", "MODEL=large", "model[]=large",
		"params[tool_name]=search", "params.tool_name=search",
	} {
		for _, via := range transports() {
			t.Run(query+"/"+via.name, func(t *testing.T) {
				via.post(t, node, "/a?"+query, forSmall, asJSON).CheckProblem(t, 400, "bad-json")
			})
		}
		t.Run(query+"/without a body", func(t *testing.T) {
			node.For(t).Get("/a?"+query).CheckProblem(t, 400, "bad-json")
		})
	}

	expectReceived(t, upstream, 0)
}

// The gateway takes an API key out of the query, and puts it back for the upstream.
func TestFieldInTheQueryIsRefusedIfItIsAForwardedKey(t *testing.T) {
	t.Parallel()
	const key = "a-key-that-only-the-tests-use-0123456789"
	node, upstream := nodetest.Start(t, `
api_key_auth: {query: key, forward: true}
api_keys: [{name: shop, hash: "`+nodetest.KeyHash(key)+`"}]
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, require: {json: {key: small}}}
`)

	post(t, node, "/a?key="+key, `{"key": "small"}`).CheckProblem(t, 400, "bad-json")

	expectReceived(t, upstream, 0)
}

func TestWebSocketIsRefused(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, readingRoute)

	resp := harness.RequestRaw(t, node.Addr, "GET /a HTTP/1.1\r\nHost: a\r\n"+
		"Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n"+
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n")

	resp.CheckProblem(t, 400, "bad-json")
	expectReceived(t, upstream, 0)
}

// The type ends in +json, but the body is a stream of messages.
func TestGRPCIsRefused(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${HTTP2_UPSTREAM}", require: {json: {model: small}}}
`)

	nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, nil), "POST", node.URL("/a"), strings.NewReader(forSmall),
		"Content-Type", "application/grpc+json", "Te", "trailers")

	nodetest.WaitForLog(t, node, "the messages of gRPC cannot be checked")
	expectReceived(t, upstream, 0)
}

func TestUnusualRequestWithClearFieldsPasses(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		query   string
		headers []string
		body    string
	}{
		{name: "no body and no type"},
		{name: "no body and another type", headers: []string{"Content-Type: text/plain"}},
		{name: "a charset", headers: []string{`Content-Type: Application/JSON; charset="UTF-8"`}, body: forSmall},
		{name: "a suffix", headers: []string{"Content-Type: application/merge-patch+json"}, body: forSmall},
		{name: "identity", headers: []string{asJSON, "Content-Encoding: identity"}, body: forSmall},
		{name: "other parameters", query: "?models=1&a=model", headers: []string{asJSON}, body: forSmall},
		{name: "spaces around it", headers: []string{asJSON}, body: "\r\n\t " + forSmall + "\r\n"},
		{name: "half an emoji elsewhere", headers: []string{asJSON}, body: `{"prompt": "\ud83d"}`},
		{name: "other names twice", headers: []string{asJSON}, body: `{"a": 1, "a": {"model": 1, "model": 2}}`},
		{name: "1,000 names", headers: []string{asJSON}, body: withNames(1000)},
		{name: "128 levels", headers: []string{asJSON}, body: withDepth(128)},
		{name: "1,024 bytes", headers: []string{asJSON}, body: `{"model": "` + strings.Repeat("m", 1024) + `"}`},
	}
	node, _ := nodetest.Start(t, readingRoute)

	for _, via := range transports() {
		for _, test := range tests {
			t.Run(via.name+"/"+test.name, func(t *testing.T) {
				resp := via.post(t, node, "/a"+test.query, test.body, test.headers...)

				if got := nodetest.Received(t, resp).Body; got != test.body {
					t.Errorf("the upstream got %q, want %q", got, test.body)
				}
			})
		}
	}
}
