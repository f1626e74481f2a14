package limits

import (
	"io"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

const splitBudgets = `routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: tokens, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_tokens}
      - {name: input, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_input_tokens}
      - {name: output, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_output_tokens}`

// expectReportedSplit checks what the only request under splitBudgets has cost, and that no cost was unknown.
func expectReportedSplit(t *testing.T, node *harness.Node, wantInput, wantOutput int) {
	t.Helper()
	expectTokens(t, node, tokenCost{tokens: wantInput + wantOutput})

	input := nodetest.LimitOf(t, node, "input", "").Used
	output := nodetest.LimitOf(t, node, "output", "").Used
	if input != wantInput || output != wantOutput {
		t.Errorf("got %d tokens of input and %d of output, want %d and %d", input, output, wantInput, wantOutput)
	}
}

func TestReportedInputAndOutputAddUpToLLMTokens(t *testing.T) {
	t.Parallel()
	const (
		withImageTool = `{"usage":{"input_tokens":1900,"output_tokens":100,"total_tokens":2000},` +
			`"tool_usage":{"image_gen":{"input_tokens":200,"output_tokens":6000,"total_tokens":6200}}}`
		interactionUsage = `{"total_input_tokens":40,"total_cached_tokens":30,"total_tool_use_tokens":900,` +
			`"total_output_tokens":2,"total_thought_tokens":70,"total_tokens":1012}`
		converseUsage = `{"usage":{"inputTokens":40,"cacheReadInputTokens":900,"cacheWriteInputTokens":50,` +
			`"outputTokens":2,"totalTokens":42}}`
		cohereUsage = `{"billed_units":{"input_tokens":40,"output_tokens":2},"tokens":{"input_tokens":540}}`
	)

	tests := []struct {
		name        string
		contentType string
		response    string
		wantInput   int
		wantOutput  int
	}{
		{
			name:        "OpenAI Chat Completions, whose counts include cached and reasoning tokens",
			contentType: jsonType,
			response: `{"usage":{"prompt_tokens":900,"completion_tokens":30,"total_tokens":930,` +
				`"prompt_tokens_details":{"cached_tokens":800},"completion_tokens_details":{"reasoning_tokens":20}}}`,
			wantInput:  900,
			wantOutput: 30,
		},
		{
			name:        "OpenAI Chat Completions in a stream",
			contentType: sseType,
			response: serverSentEvents(
				`{"choices":[{"delta":{"content":"Hi"}}],"usage":null}`,
				`{"usage":{"prompt_tokens":9000,"completion_tokens":300,"total_tokens":9300}}`,
				"[DONE]"),
			wantInput:  9000,
			wantOutput: 300,
		},
		{
			name:        "OpenAI Embeddings",
			contentType: jsonType,
			response:    `{"data":[{"embedding":[0.1]}],"usage":{"prompt_tokens":8,"total_tokens":8}}`,
			wantInput:   8,
			wantOutput:  0,
		},
		{
			name:        "OpenAI Responses with the image tool",
			contentType: jsonType,
			response:    withImageTool,
			wantInput:   1900 + 200,
			wantOutput:  100 + 6000,
		},
		{
			name:        "OpenAI Responses with the image tool in a stream",
			contentType: sseType,
			response:    serverSentEvents(`{"type":"response.completed","response":` + withImageTool + `}`),
			wantInput:   1900 + 200,
			wantOutput:  100 + 6000,
		},
		{
			name:        "compatible server without a total",
			contentType: jsonType,
			response:    `{"usage":{"prompt_tokens":40,"completion_tokens":2}}`,
			wantInput:   40,
			wantOutput:  2,
		},
		{
			name:        "compatible server with reasoning only in the total",
			contentType: jsonType,
			response:    `{"usage":{"prompt_tokens":40,"completion_tokens":2,"total_tokens":542}}`,
			wantInput:   40,
			wantOutput:  542 - 40,
		},
		{
			name:        "compatible server without the input",
			contentType: jsonType,
			response:    `{"usage":{"completion_tokens":2,"total_tokens":42}}`,
			wantInput:   42 - 2,
			wantOutput:  2,
		},
		{
			name:        "compatible server with an output of 0 and no input",
			contentType: jsonType,
			response:    `{"detail":"Nothing to say","usage":{"completion_tokens":0,"total_tokens":42}}`,
			wantInput:   42,
			wantOutput:  0,
		},
		{
			name:        "embeddings with only a total",
			contentType: jsonType,
			response:    `{"object":"list","data":[{"embedding":[0.1]}],"model":"m","usage":{"total_tokens":8}}`,
			wantInput:   8,
			wantOutput:  0,
		},

		{
			name:        "Anthropic with a cache",
			contentType: jsonType,
			response: `{"usage":{"input_tokens":40,"cache_creation_input_tokens":500,` +
				`"cache_read_input_tokens":9000,"output_tokens":2}}`,
			wantInput:  40 + 500 + 9000,
			wantOutput: 2,
		},
		{
			name:        "Anthropic in a stream",
			contentType: sseType,
			response: serverSentEvents(
				`{"type":"message_start","message":{"usage":{"input_tokens":40,"cache_read_input_tokens":900}}}`,
				`{"type":"message_delta","usage":{"output_tokens":15}}`),
			wantInput:  40 + 900,
			wantOutput: 15,
		},
		{
			name:        "Anthropic compaction",
			contentType: jsonType,
			response: `{"usage":{"input_tokens":2000,"output_tokens":100,"iterations":[` +
				`{"input_tokens":30000,"cache_read_input_tokens":5000,"output_tokens":900},` +
				`{"input_tokens":2000,"output_tokens":100}]}}`,
			wantInput:  30_000 + 5000 + 2000,
			wantOutput: 900 + 100,
		},

		{
			name:        "Gemini with thoughts and tools",
			contentType: jsonType,
			response: `{"usageMetadata":{"promptTokenCount":40,"cachedContentTokenCount":30,` +
				`"toolUsePromptTokenCount":900,"candidatesTokenCount":2,"thoughtsTokenCount":70,` +
				`"totalTokenCount":1012}}`,
			wantInput:  40 + 900,
			wantOutput: 2 + 70,
		},
		{
			name:        "Gemini embeddings",
			contentType: jsonType,
			response:    `{"usageMetadata":{"promptTokenCount":5}}`,
			wantInput:   5,
			wantOutput:  0,
		},
		{
			name:        "Gemini interaction",
			contentType: jsonType,
			response:    `{"usage":` + interactionUsage + `}`,
			wantInput:   40 + 900,
			wantOutput:  2 + 70,
		},
		{
			name:        "Gemini interaction in a stream",
			contentType: sseType,
			response:    serverSentEvents(`{"interaction":{"usage":` + interactionUsage + `}}`),
			wantInput:   40 + 900,
			wantOutput:  2 + 70,
		},
		{
			name:        "Gemini interaction with running totals",
			contentType: sseType,
			response: serverSentEvents(
				`{"metadata":{"total_usage":{"total_input_tokens":40,"total_tokens":41}}}`,
				`{"metadata":{"total_usage":`+interactionUsage+`}}`),
			wantInput:  40 + 900,
			wantOutput: 2 + 70,
		},
		{
			name:        "Gemini interaction whose total excludes its tools",
			contentType: jsonType,
			response: `{"usage":{"total_input_tokens":100,"total_tool_use_tokens":50,"total_output_tokens":25,` +
				`"total_tokens":125}}`,
			wantInput:  100,
			wantOutput: 25,
		},

		{
			name:        "Bedrock Converse",
			contentType: jsonType,
			response:    converseUsage,
			wantInput:   40 + 900 + 50,
			wantOutput:  2,
		},
		{
			name:        "Bedrock ConverseStream",
			contentType: eventStreamType,
			response:    bedrockEvent("messageStart", `{"role":"assistant"}`) + bedrockEvent("metadata", converseUsage),
			wantInput:   40 + 900 + 50,
			wantOutput:  2,
		},
		{
			name:        "Bedrock InvokeModel in a stream",
			contentType: eventStreamType,
			response: bedrockChunk(`{"generation":"Hi","amazon-bedrock-invocationMetrics":{"inputTokenCount":40,` +
				`"cacheReadInputTokenCount":900,"cacheWriteInputTokenCount":50,"outputTokenCount":2}}`),
			wantInput:  40 + 900 + 50,
			wantOutput: 2,
		},

		{
			name:        "Cohere Chat v2",
			contentType: jsonType,
			response:    `{"usage":` + cohereUsage + `}`,
			wantInput:   40,
			wantOutput:  2,
		},
		{
			name:        "Cohere Chat v2 in a stream",
			contentType: sseType,
			response:    serverSentEvents(`{"type":"message-end","delta":{"usage":` + cohereUsage + `}}`),
			wantInput:   40,
			wantOutput:  2,
		},
		{
			name:        "Cohere Chat v1",
			contentType: jsonType,
			response:    `{"meta":` + cohereUsage + `}`,
			wantInput:   40,
			wantOutput:  2,
		},
		{
			name:        "Cohere Chat v1 in a stream",
			contentType: "application/stream+json",
			response:    "{}\n" + `{"response":{"meta":` + cohereUsage + `}}`,
			wantInput:   40,
			wantOutput:  2,
		},
		{
			name:        "Cohere Embed",
			contentType: jsonType,
			response:    `{"meta":{"billed_units":{"input_tokens":4,"image_tokens":3}}}`,
			wantInput:   4 + 3,
			wantOutput:  0,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, provider := nodetest.Start(t, splitBudgets)
			provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", test.contentType)
				_, _ = io.WriteString(w, test.response)
			})

			harness.Request(t, http.MethodPost, node.URL("/a"), "Hi")

			expectReportedSplit(t, node, test.wantInput, test.wantOutput)
		})
	}
}

func TestBedrockInvokeModelIsSplitByItsHeaders(t *testing.T) {
	t.Parallel()
	node, provider := nodetest.Start(t, splitBudgets)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", jsonType)
		w.Header().Set("X-Amzn-Bedrock-Input-Token-Count", "4000")
		w.Header().Set("X-Amzn-Bedrock-Cache-Read-Input-Token-Count", "300")
		w.Header().Set("X-Amzn-Bedrock-Cache-Write-Input-Token-Count", "20")
		w.Header().Set("X-Amzn-Bedrock-Output-Token-Count", "7")
		_, _ = io.WriteString(w, `{"generation":"Hi"}`)
	})

	harness.Request(t, http.MethodPost, node.URL("/model/m/invoke"), "Hi")

	expectReportedSplit(t, node, 4000+300+20, 7)
}

func TestInputOrOutputAloneIsGuardedLikeLLMTokens(t *testing.T) {
	t.Parallel()
	for _, costFrom := range []string{"llm_input_tokens", "llm_output_tokens"} {
		t.Run(costFrom, func(t *testing.T) {
			t.Parallel()
			node, provider := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 100000, per: month, cost_from: `+costFrom+`}`)
			provider.Handle(func(w http.ResponseWriter, r *http.Request) {
				mayHideUsage := r.URL.RawQuery + r.Header.Get("X-Goog-FieldMask") + r.Header.Get("Accept-Encoding")
				if mayHideUsage != "" {
					t.Errorf("the provider got %q, which could hide the usage", mayHideUsage)
				}
				_, _ = io.WriteString(w, "An answer without usage")
			})

			harness.Request(t, http.MethodPost, node.URL("/a?fields=candidates"), "Hi",
				"X-Goog-FieldMask", "steps", "Accept-Encoding", "gzip")

			nodetest.WaitForLog(t, node, `"costs_estimated":true`)
			if got := node.Metrics().Sum(missingUsageMetric); got != 1 {
				t.Errorf("%s is %v, want 1", missingUsageMetric, got)
			}
		})
	}
}
