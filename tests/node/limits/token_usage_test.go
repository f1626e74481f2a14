package limits

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// startBudget runs a node with a token budget, and a provider that always sends this response.
func startBudget(t *testing.T, contentType, response string) *harness.Node {
	t.Helper()
	n, provider := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_tokens}`)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		_, _ = io.WriteString(w, response)
	})
	return n
}

// expectTokens checks what the only request of a node has cost.
func expectTokens(t *testing.T, n *harness.Node, want int, wantUnknown float64) {
	t.Helper()
	nodetest.WaitForLog(t, n, `"bytes_out"`)

	used := nodetest.LimitOf(n, t, "tokens", "").Used
	unknown := n.Metrics().Sum("gateway_limiter_unknown_costs_total")
	if used != want || unknown != wantUnknown {
		t.Errorf("got %d tokens and %g unknown costs, want %d and %g", used, unknown, want, wantUnknown)
	}
}

func TestUsageIsUnderstoodOrCountedAsUnknown(t *testing.T) {
	t.Parallel()
	f := func(name, contentType, response string, want int, wantUnknown float64) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startBudget(t, contentType, response)
			harness.Request(t, http.MethodPost, n.URL("/a"), strings.Repeat("a", 2000))
			expectTokens(t, n, want, wantUnknown)
		})
	}
	const document, events = "application/json", "text/event-stream"
	const cohere = `{"billed_units":{"input_tokens":40,"output_tokens":2},"tokens":{"input_tokens":540}}`

	f("Bedrock", document, `{"usage":{"totalTokens":2527}}`, 2527, 0)
	f("Cohere", document, `{"usage":`+cohere+`}`, 42, 0)
	f("Cohere stream", events, `data: {"type":"message-end","delta":{"usage":`+cohere+"}}\n\n", 42, 0)
	f("Cohere v1", document, `{"meta":`+cohere+`}`, 42, 0)
	f("Cohere v1 stream", "application/stream+json", "{}\n"+`{"response":{"meta":`+cohere+`}}`, 42, 0)
	f("Cohere embeddings", document, `{"meta":{"billed_units":{"input_tokens":4,"image_tokens":3}}}`, 7, 0)
	f("Gemini", document, `{"usageMetadata":{"promptTokenCount":5,"totalTokenCount":9}}`, 9, 0)
	f("Gemini embeddings", document, `{"usageMetadata":{"promptTokenCount":5}}`, 5, 0)
	f("error event", events, `data: {"error":{}}`+"\n\n", 0, 0)

	f("another format", document, `{"usage":{"units":2527}}`, 100, 1)
	f("zeros", document, `{"usage":{"total_tokens":0}}`, 100, 1)
	f("stream without usage", events, "data: {}\n\n", 501, 1)
	f("Bedrock stream", "application/vnd.amazon.eventstream", "\x00\x00", 500, 1)
}

func TestStoredResponseIsNotChargedAgain(t *testing.T) {
	t.Parallel()
	f := func(name, method, query, body string, want int, headers ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startBudget(t, "application/json", `{"usage":{"total_tokens":2527}}`)
			harness.Request(t, method, n.URL("/a"+query), body, headers...)
			expectTokens(t, n, want, 0)
		})
	}
	f("read", "GET", "", "", 0)
	f("read with options", "GET", "?api-version=1&stream=true&starting_after=4&include%5B%5D=a", "", 0)

	f("POST", "POST", "", "", 2527)
	f("prompt in the body", "GET", "", "Hi", 2527)
	f("prompt in the query", "GET", "?stream=true&prompt=Hi", "", 2527)
	f("prompt after a semicolon", "GET", "?stream=true;prompt=Hi", "", 2527)
	f("method override", "GET", "", "", 2527, "X-HTTP-Method-Override", "POST")
}

func TestResultOfBackgroundJobIsCharged(t *testing.T) {
	t.Parallel()

	for body, want := range map[string]int{
		`{"background": true, "usage": {"total_tokens": 2527}}`:                 2527,
		`{"response": {"background": true, "usage": {"total_tokens": 2527}}}`:   2527,
		`{"background": true, "status": "queued", "usage": null}`:               0,
		`{"background": false, "store": true, "usage": {"total_tokens": 2527}}`: 0,
	} {
		t.Run(body, func(t *testing.T) {
			t.Parallel()

			n := startBudget(t, "application/json", body)
			n.Get("/a")
			expectTokens(t, n, want, 0)
		})
	}
}
