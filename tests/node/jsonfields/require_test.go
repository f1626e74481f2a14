package jsonfields

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestRequireAdmitsOnlyTheListedValuesInTheirSpelling(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", require: {json: {model: [small, "large-*", "*-v*-beta"]}}}
`)

	admitted := []string{
		`{"model": "small"}`,
		`{"model": "sm\u0061ll"}`,
		`{"model": "large-"}`,
		`{"model": "large-Pro"}`,
		`{"model": "tiny-v2-beta"}`,
	}
	for _, body := range admitted {
		post(t, node, "/a", body).CheckStatus(t, body, 200)
	}

	for _, body := range []string{
		`{"model": "Small"}`,
		`{"model": "small "}`,
		`{"model": "smáll"}`,
		`{"model": "smaller"}`,
		`{"model": "LARGE-1"}`,
		`{"model": "x-large-1"}`,
		`{"model": "tiny-v2-beta2"}`,
		`{"model": ""}`,
		`{"model": null}`,
		`{"options": {"model": "small"}}`,
		``,
	} {
		t.Run(body, func(t *testing.T) { post(t, node, "/a", body).CheckProblem(t, 403, "json-denied") })
	}
	node.Get("/a").CheckProblem(t, 403, "json-denied")

	expectReceived(t, upstream, len(admitted))
}

func TestLogNamesTheRequirementThatHasFailed(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", require: {json: {method: call, params.name: "*"}}}
`)

	expectSteps(t, node, "/a", []step{
		{`{"method": "call", "params": {"name": "search"}}`, 200},
		{`{"method": "list", "params": {"name": "search"}}`, 403},
		{`{"method": "call"}`, 403},
	})

	nodetest.WaitForLog(t, node, "the body has another value; routes[0].require.json.method is")
	nodetest.WaitForLog(t, node, "the body lacks the field; routes[0].require.json.params.name is")
}

func TestRequireChecksBothTheUserAndTheBody(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, require: {scope: chat, json: {model: small}}}
`)
	withScope := []string{"Authorization", nodetest.TokenWith(t, map[string]any{"scope": "chat"})}

	post(t, node, "/a", `{"model": "small"}`).CheckProblem(t, 401, "token-missing")
	post(t, node, "/a", `{"model": "small"}`, as(t, "ann")...).CheckProblem(t, 403, "forbidden")
	post(t, node, "/a", `{"model": "large"}`, withScope...).CheckProblem(t, 403, "json-denied")
	post(t, node, "/a", `{"model": "small"}`, withScope...).CheckStatus(t, "the scope and the model", 200)
}

func TestPublicRouteInheritsOnlyTheFieldsOfTheDefaultRequirement(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true, require: {scope: chat, json: {model: small}}}
routes:
  - {path: /private}
  - {path: /public, auth_required: false}
`)

	expectSteps(t, node, "/public", []step{{`{"model": "small"}`, 200}, {`{"model": "large"}`, 403}})
}

// The client chooses the variant, and must not escape the rules of the base route that way.
func TestVariantKeepsTheFieldsAndLimitsOfItsBase(t *testing.T) {
	t.Parallel()
	node, _ := startWithUpstreams(t, `
defaults: {max_body_bytes: 8192}
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    require: {json: {model: small}}
    rate_limit: {key_by: "json:team", rate: 1, per: day}
  - {path: /a, headers: {X-Variant: plain}, upstream: "${UPSTREAM}"}
  - {path: /a, headers: {X-Variant: strict}, upstream: "${EU}", require: {json: {region: eu}}}
`, "UPSTREAM", "EU")

	expectSteps(t, node, "/a", []step{{`{"model": "small", "team": "red"}`, 200}})
	expectSteps(t, node, "/a", []step{
		{`{"model": "large", "team": "blue"}`, 403},
		{`{"model": "small", "team": "red"}`, 429},
		{`{"model": "small", "team": "blue"}`, 200},
	}, "X-Variant", "plain")
	expectSteps(t, node, "/a", []step{
		{`{"model": "large", "region": "eu", "team": "green"}`, 403},
		{`{"model": "small", "team": "green"}`, 403},
		{`{"model": "small", "region": "eu", "team": "green"}`, 200},
	}, "X-Variant", "strict")
}

func TestRequireGuardsAFixedResponse(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: /a, respond: {status: 202}, require: {json: {model: small}}}]`)

	expectSteps(t, node, "/a", []step{{`{"model": "small"}`, 202}, {`{"model": "large"}`, 403}})
}

// The address must pay, or nothing would bound how many bodies a client makes the node parse.
func TestRefusedBodyIsChargedToTheAddressButNotToTheUser(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstreams: [{url: "${UPSTREAM}", if_json: {model: small}}]
    auth_required: true
    require: {json: {model: [small, retired]}}
    rate_limit:
      - {name: address, key_by: ip, rate: 10, per: day}
      - {name: rate, key_by: user, rate: 10, per: day}
      - {name: quota, key_by: user, quota: 10, per: month}
`)

	expectSteps(t, node, "/a", []step{
		{`{"model": "large"}`, 403},
		{`{"model": "retired"}`, 403},
		{`{"model": `, 400},
		{`{"model": "small"}`, 200},
	}, as(t, "ann")...)

	expectUsed(t, node, "address", "127.0.0.1", 4)
	expectUsed(t, node, "rate", "ann", 1)
	expectUsed(t, node, "quota", "ann", 1)
}

// A preflight has no body, and a browser sends no POST unless it passes.
func TestGatewayAnswersPreflightsDespiteRequire(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    cors: {allow_origins: ["https://app.example"]}
    require: {json: {model: small}}
`)

	resp := harness.Request(t, "OPTIONS", node.URL("/a"), "",
		"Origin", "https://app.example", "Access-Control-Request-Method", "POST")

	resp.CheckStatus(t, "the preflight", 204)
}

func TestEmptyValueAdmitsMessagesWithoutTheField(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /mcp, upstream: "${UPSTREAM}", require: {json: {params.name: [search, fetch, ""]}}}
`)

	expectSteps(t, node, "/mcp", []step{
		{`{"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": {}}`, 200},
		{`{"jsonrpc": "2.0", "id": 1, "result": {}}`, 200},
		{`{"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": {"name": "search"}}`, 200},
		{`{"jsonrpc": "2.0", "id": 3, "method": "tools/call", "params": {"name": "delete"}}`, 403},
		{`{"jsonrpc": "2.0", "id": 4, "method": "tools/call", "params": {"name": " "}}`, 403},
	})
	node.Get("/mcp").CheckStatus(t, "the stream of the session", 200)
}

func TestLogSaysHowToAdmitPreflights(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", require: {json: {model: small}}}]`)

	harness.Request(t, "OPTIONS", node.URL("/a"), "",
		"Origin", "https://app.example", "Access-Control-Request-Method", "POST").CheckProblem(t, 403, "json-denied")

	nodetest.WaitForLog(t, node, "CORS preflights have no body; write a cors section")
}
