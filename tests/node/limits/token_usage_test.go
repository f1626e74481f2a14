package limits

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startBudget runs a node with a token budget, and a provider that always sends this response. The configured cost of a
// request is 100.
func startBudget(t *testing.T, contentType, response string) *harness.Node {
	t.Helper()
	node, provider := nodetest.Start(t, `routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_tokens}`)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		_, _ = io.WriteString(w, response)
	})
	return node
}

// tokenCost is what a request has been charged, and how often the metric has counted its cost as unknown.
type tokenCost struct{ tokens, unknown int }

// expectTokens waits until the only request of a node is logged, and checks what it has cost.
func expectTokens(t *testing.T, node *harness.Node, want tokenCost) {
	t.Helper()
	nodetest.WaitForLog(t, node, `"bytes_out"`)

	got := tokenCost{
		tokens:  nodetest.LimitOf(t, node, "tokens", "").Used,
		unknown: int(node.Metrics().Sum("gateway_limiter_unknown_costs_total")),
	}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestUsageIsUnderstoodOrCountedAsUnknown(t *testing.T) {
	t.Parallel()
	const promptBytes = 2000
	f := func(contentType, response string, want tokenCost) {
		t.Helper()
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			t.Parallel()
			node := startBudget(t, contentType, response)

			harness.Request(t, http.MethodPost, node.URL("/a"), strings.Repeat("a", promptBytes))

			expectTokens(t, node, want)
		})
	}
	const document, events = "application/json", "text/event-stream"

	// Bedrock.
	f(document, `{"usage":{"totalTokens":2527}}`, tokenCost{tokens: 2527})

	// Cohere, v2 and v1. Only the billed units count.
	const cohere = `{"billed_units":{"input_tokens":40,"output_tokens":2},"tokens":{"input_tokens":540}}`
	f(document, `{"usage":`+cohere+`}`, tokenCost{tokens: 40 + 2})
	f(events, `data: {"type":"message-end","delta":{"usage":`+cohere+"}}\n\n", tokenCost{tokens: 40 + 2})
	f(document, `{"meta":`+cohere+`}`, tokenCost{tokens: 40 + 2})
	f("application/stream+json", "{}\n"+`{"response":{"meta":`+cohere+`}}`, tokenCost{tokens: 40 + 2})
	f(document, `{"meta":{"billed_units":{"input_tokens":4,"image_tokens":3}}}`, tokenCost{tokens: 4 + 3})

	// Gemini, whose embeddings have no total.
	f(document, `{"usageMetadata":{"promptTokenCount":5,"totalTokenCount":9}}`, tokenCost{tokens: 9})
	f(document, `{"usageMetadata":{"promptTokenCount":5}}`, tokenCost{tokens: 5})

	// An error is free.
	f(events, `data: {"error":{}}`+"\n\n", tokenCost{tokens: 0})

	// A document without a known usage costs an estimate: a token for four bytes of the prompt.
	f(document, `{"usage":{"units":2527}}`, tokenCost{tokens: promptBytes / 4, unknown: 1})
	f(document, `{"usage":{"total_tokens":0}}`, tokenCost{tokens: promptBytes / 4, unknown: 1})

	// In a stream, each event adds at least one.
	f(events, "data: {}\n\n", tokenCost{tokens: promptBytes/4 + 1, unknown: 1})
	// This binary stream ends before its first event.
	f("application/vnd.amazon.eventstream", "\x00\x00", tokenCost{tokens: promptBytes / 4, unknown: 1})
}

// A GET without a prompt only reads a response that the provider has stored, and repeats its usage.
func TestStoredResponseIsNotChargedAgain(t *testing.T) {
	t.Parallel()
	const usage = 2527
	tests := []struct {
		name       string
		method     string
		url        string
		body       string
		headers    []string
		wantTokens int
	}{
		// These are free. The gateway knows these parameters to be options; any other may be a prompt.
		{name: "read", method: "GET", url: "/a"},
		{name: "options", method: "GET", url: "/a?api-version=1&stream=true&starting_after=4&include%5B%5D=a"},
		{name: "options of Gemini", method: "GET", url: "/a?stream=true&last_event_id=4&include_input=true"},
		{name: "formats with usage", method: "GET", url: "/a?alt=sse&alt=json"},
		{name: "page of a list", method: "GET", url: "/a?limit=20&after_id=m&pageSize=20&pageToken=a"},

		{name: "POST", method: "POST", url: "/a", wantTokens: usage},
		{name: "format that hides the usage", method: "GET", url: "/a?alt=json&alt=proto", wantTokens: usage},
		{name: "prompt in the body", method: "GET", url: "/a", body: "Hi", wantTokens: usage},
		{name: "prompt in the query", method: "GET", url: "/a?stream=true&prompt=Hi", wantTokens: usage},
		{name: "prompt after a semicolon", method: "GET", url: "/a?stream=true;prompt=Hi", wantTokens: usage},
		{
			name:       "method override",
			method:     "GET",
			url:        "/a",
			headers:    []string{"X-HTTP-Method-Override", "POST"},
			wantTokens: usage,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startBudget(t, "application/json", fmt.Sprintf(`{"usage":{"total_tokens":%d}}`, usage))

			harness.Request(t, test.method, node.URL(test.url), test.body, test.headers...)

			expectTokens(t, node, tokenCost{tokens: test.wantTokens})
		})
	}
}

// Google's APIs omit the usage if a field mask does not name it.
func TestFieldMasksAreRemovedOnlyUnderLLMTokens(t *testing.T) {
	t.Parallel()
	const query = "fields=candidates&alt=sse&$fields=candidates&%24fields=candidates"
	tests := []struct {
		costFrom  string
		wantQuery string
		wantMask  string
	}{
		{costFrom: "llm_tokens", wantQuery: "alt=sse", wantMask: ""},
		{costFrom: "json:cost", wantQuery: query, wantMask: "steps"},
	}
	for _, test := range tests {
		t.Run(test.costFrom, func(t *testing.T) {
			t.Parallel()
			node, provider := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 100000, per: month, cost: 100, cost_from: "`+test.costFrom+`"}`)
			provider.Handle(func(_ http.ResponseWriter, r *http.Request) {
				if got := r.URL.RawQuery; got != test.wantQuery {
					t.Errorf("got the query %q, want %q", got, test.wantQuery)
				}
				if got := r.Header.Get("X-Goog-FieldMask"); got != test.wantMask {
					t.Errorf("got the field mask %q, want %q", got, test.wantMask)
				}
			})

			resp := node.Get("/a?"+query, "X-Goog-FieldMask", "steps")

			resp.CheckStatus(t, "the request", http.StatusOK)
		})
	}
}

// Reading a stored response is free. But a background job reports its usage only when its result is read.
func TestResultOfBackgroundJobIsCharged(t *testing.T) {
	t.Parallel()

	for body, want := range map[string]int{
		`{"background": true, "usage": {"total_tokens": 2527}}`:                 2527,
		`{"response": {"background": true, "usage": {"total_tokens": 2527}}}`:   2527,
		`{"background": true, "status": "queued", "usage": null}`:               0, // no result yet
		`{"background": false, "store": true, "usage": {"total_tokens": 2527}}`: 0, // only a stored response
	} {
		t.Run(body, func(t *testing.T) {
			t.Parallel()

			node := startBudget(t, "application/json", body)
			node.Get("/a")
			expectTokens(t, node, tokenCost{tokens: want})
		})
	}
}
