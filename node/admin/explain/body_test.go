package explain_test

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
)

const jsonRoutes = `
defaults: {max_body_bytes: 60000}
routes:
  - path: /chat
    require: {json: {model: [small, "large-*"]}}
    upstreams:
      - {url: "http://small"}
      - {url: "http://large", if_json: {model: "large-*"}}
    rate_limit:
      - {name: credits, rps: 60}
      - {name: credits, rps: 60, cost: 5, if_json: {model: "large-*"}}
  - path: /login
    upstream: "http://app"
    rate_limit:
      - {key_by: ip, rps: 30}
      - {key_by: "json:email", rate: 20, per: hour, cost_from: "status:401"}
      - {key_by: "json:user.password", rps: 5}
`

// post returns a POST request. Headers are "Name: value".
func post(url, body string, headers ...string) explain.Request {
	return explain.Request{Method: "POST", URL: url, Body: body, Headers: headers}
}

func TestBodySelectsLimitsAndUpstreams(t *testing.T) {
	t.Parallel()
	explainer := load(t, jsonRoutes)

	large := post("/chat", `{"model": "large-2", "prompt": "SECRET"}`)
	expect(t, explainer, large,
		`body      model: "large-2"`,
		"if model is large-*, burst 60, cost 5; counted as 192.0.2.1",
		"groups    if model is large-* (selected)\n          otherwise\nupstream  http://large/chat",
		"Content-Type: application/json")

	small := post("/chat", `{"model": "small"}`)
	expect(t, explainer, small, "address, burst 60; counted as", "otherwise (selected)\nupstream  http://small/chat")

	for _, request := range []explain.Request{large, small} {
		if result := ask(t, explainer, request); len(result.Upstreams) != 1 || len(result.Limits) != 1 {
			t.Errorf("%s: got\n%swant one upstream and one limit", request.Body, result.Text())
		}
	}
}

func TestFieldsAreMaskedAndQuoted(t *testing.T) {
	t.Parallel()
	explainer := load(t, jsonRoutes)

	expect(t, explainer, post("/login", `{"email": " Ann@Example.com\u202e", "user": {"password": "SECRET"}}`),
		`email: " Ann@Example.com\u202e"`, `user.password: "***"`, "counted as ann@example.com\n")
}

func TestRefusedBodiesGetTheirStatusAndCause(t *testing.T) {
	t.Parallel()
	explainer := load(t, jsonRoutes)
	const small = `{"model": "small"}`

	tests := []struct {
		name                 string
		request              explain.Request
		wantCode, wantReason string
	}{
		{
			name:       "no body",
			request:    post("/chat", ""),
			wantCode:   "json-denied",
			wantReason: "the body lacks the field",
		},
		{
			name:       "another model",
			request:    post("/chat", `{"model": "huge"}`),
			wantCode:   "json-denied",
			wantReason: "routes[0].require.json.model is",
		},
		{
			name:       "a repeated field",
			request:    post("/chat", `{"model": "small", "model": "SECRET"}`),
			wantCode:   "bad-json",
			wantReason: "the body has model twice",
		},
		{
			name:       "another type",
			request:    post("/chat", small, "content-type: text/plain"),
			wantCode:   "not-json",
			wantReason: "must be application/json",
		},
		{
			name:       "an encoding",
			request:    post("/chat", small, "Content-Encoding: gzip"),
			wantCode:   "encoded-body",
			wantReason: "has a Content-Encoding",
		},
		{
			name:       "one byte too many",
			request:    post("/chat", small+strings.Repeat(" ", 60001-len(small))),
			wantCode:   "body-too-large",
			wantReason: "max_body_bytes is 60000",
		},
		{
			name:    "the largest body passes",
			request: post("/chat", small+strings.Repeat(" ", 60000-len(small)), "Content-Length: 60000"),
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			expect(t, explainer, test.request, test.wantReason)

			if got := ask(t, explainer, test.request).Code; got != test.wantCode {
				t.Errorf("got the code %q, want %q", got, test.wantCode)
			}
		})
	}
}

// A false length would let a body pass max_body_bytes.
func TestHeadersMustNotContradictTheBody(t *testing.T) {
	t.Parallel()
	explainer := load(t, jsonRoutes)

	for _, line := range []string{"Content-Length: 1", "Transfer-Encoding: chunked"} {
		if _, err := explainer.Explain(post("/chat", "{}", line)); err == nil {
			t.Errorf("%s: got no error", line)
		}
	}
}

func TestBodyOfATestIsAStringOrYAML(t *testing.T) {
	t.Parallel()
	explainer := load(t, `
routes:
  - path: /a
    respond: {}
    max_body_bytes: 999
    rate_limit: {key_by: "json:params.v", rps: 1, if_json: {stream: true}} # so stream must be a boolean
`)
	lookup := func(name string) (string, bool) { return "small", name == "MODEL" }

	tests := []struct{ name, body, want string }{
		{"a string", `'{"params": {"v": "a"}}'`, "a"},
		{"several lines", "|\n    {\"params\":\n      {\"v\": \"a\"}}", "a"},
		{"a mapping", `{params: {v: a}, messages: [{text: "a\nb"}, null, 1.5, [], {}], other: null}`, "a"},
		{"a number", `{params: {v: 42}}`, "42"},
		{"a boolean", `{params: {v: a}, stream: true}`, "a"},
		{"a word that YAML once took for a boolean", `{params: {v: off}}`, "off"},
		{"a date", `{params: {v: 2027-01-02}}`, "2027-01-02"},
		{"a variable", `{params: {v: "${MODEL}"}}`, "small"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			outcomes, err := explainer.Test([]byte("- request: POST /a\n  status: 200\n  body: "+test.body), lookup)
			if err != nil {
				t.Fatal(err)
			}

			if result := outcomes[0].Result; result.Fields["params.v"] != test.want {
				t.Errorf("got\n%swant the value %q", result.Text(), test.want)
			}
		})
	}

	_, err := explainer.Test([]byte(`- {request: POST /a, status: 200, body: {a: ["${UNSET}"]}}`), lookup)
	if err == nil || !strings.Contains(err.Error(), "its variable must be set") {
		t.Errorf("got the error %v, want one about the variable", err)
	}
}
