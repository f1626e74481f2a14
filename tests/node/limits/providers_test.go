package limits

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The responses in this file have the fields of openai-go 3.111, anthropic-sdk-go 2.27, genai 1.85, bedrockruntime 1.66
// and cohere-go 2.18.

const (
	jsonType        = "application/json"
	sseType         = "text/event-stream"
	eventStreamType = "application/vnd.amazon.eventstream"

	missingUsageMetric = "gateway_limiter_missing_usage_total"
)

// serverSentEvents returns a stream with an event for each document.
func serverSentEvents(documents ...string) string {
	return "data: " + strings.Join(documents, "\n\ndata: ") + "\n\n"
}

// bedrockMessage returns a message of Bedrock's binary stream. headers are pairs of a name and a value.
func bedrockMessage(payload string, headers ...string) string {
	var encoded []byte
	for header := range slices.Chunk(headers, 2) {
		const stringType = 7
		encoded = append(encoded, byte(len(header[0])))
		encoded = append(encoded, header[0]...)
		encoded = append(encoded, stringType, 0, byte(len(header[1])))
		encoded = append(encoded, header[1]...)
	}

	const lengthsAndChecksums = 16
	message := binary.BigEndian.AppendUint32(nil, uint32(lengthsAndChecksums+len(encoded)+len(payload)))
	message = binary.BigEndian.AppendUint32(message, uint32(len(encoded)))
	message = binary.BigEndian.AppendUint32(message, crc32.ChecksumIEEE(message))
	message = slices.Concat(message, encoded, []byte(payload))
	return string(binary.BigEndian.AppendUint32(message, crc32.ChecksumIEEE(message)))
}

// bedrockEvent returns an event of ConverseStream.
func bedrockEvent(eventType, payload string) string {
	return bedrockMessage(payload, ":event-type", eventType, ":content-type", jsonType, ":message-type", "event")
}

// bedrockChunk returns an event of InvokeModelWithResponseStream, which wraps a document of the model's vendor.
func bedrockChunk(document string) string {
	return bedrockEvent("chunk", `{"bytes":"`+base64.StdEncoding.EncodeToString([]byte(document))+`","p":"abcdefg"}`)
}

func TestProvidersAreChargedTheirReportedUsage(t *testing.T) {
	t.Parallel()
	const (
		withImageTool = `{"usage":{"total_tokens":2000},"tool_usage":{"image_gen":{"total_tokens":6200}}}`
		compacted     = `{"input_tokens":2000,"output_tokens":100,"iterations":[` +
			`{"type":"compaction","input_tokens":30000,"cache_read_input_tokens":5000,"output_tokens":900},` +
			`{"type":"message","input_tokens":2000,"output_tokens":100}]}`
		converseUsage = `{"usage":{"inputTokens":40,"cacheReadInputTokens":900,"outputTokens":2,"totalTokens":42}}`

		interactionCreated = `{"interaction":{"id":"i","status":"in_progress"},"event_type":"interaction.created"}`
		interactionDelta   = `{"index":0,"delta":{"type":"text","text":"Hi"},"event_type":"step.delta"}`
	)
	throttled := bedrockMessage(`{"message":"Too many tokens"}`,
		":exception-type", "throttlingException", ":message-type", "exception")

	tests := []struct {
		name        string
		contentType string
		response    string
		want        int
	}{
		{name: "OpenAI image tool", contentType: jsonType, response: withImageTool, want: 2000 + 6200},
		{
			name:        "OpenAI image tool in a stream",
			contentType: sseType,
			response:    serverSentEvents(`{"type":"response.completed","response":` + withImageTool + `}`),
			want:        2000 + 6200,
		},
		{
			name:        "OpenAI Images in a stream",
			contentType: sseType,
			response: serverSentEvents(
				`{"type":"image_generation.partial_image","b64_json":"AAAA"}`,
				`{"type":"image_generation.completed","b64_json":"AAAA","usage":{"total_tokens":4200}}`),
			want: 4200,
		},
		{
			name:        "compatible server without a total",
			contentType: jsonType,
			response:    `{"usage":{"prompt_tokens":40,"completion_tokens":2}}`,
			want:        40 + 2,
		},

		{
			name:        "Anthropic compaction",
			contentType: jsonType,
			response:    `{"type":"message","usage":` + compacted + `}`,
			want:        30_000 + 5000 + 900 + 2000 + 100,
		},
		{
			name:        "Anthropic compaction in a stream",
			contentType: sseType,
			response: serverSentEvents(
				`{"type":"message_start","message":{"usage":{"input_tokens":2000}}}`,
				`{"type":"message_delta","usage":`+compacted+`}`),
			want: 30_000 + 5000 + 900 + 2000 + 100,
		},

		{
			name:        "Gemini interaction in a stream",
			contentType: sseType,
			response: serverSentEvents(interactionCreated, interactionDelta,
				`{"interaction":{"usage":{"total_tokens":50000}},"event_type":"interaction.completed"}`),
			want: 50_000,
		},
		{
			name:        "Gemini interaction with running totals",
			contentType: sseType,
			response: serverSentEvents(
				`{"metadata":{"total_usage":{"total_tokens":700}},"event_type":"step.delta"}`,
				`{"metadata":{"total_usage":{"total_tokens":900}},"event_type":"step.delta"}`),
			want: 900,
		},
		{
			name:        "Gemini interaction that fails without content",
			contentType: sseType,
			response:    serverSentEvents(interactionCreated, `{"event_type":"error","error":{"code":"unavailable"}}`),
			want:        0,
		},

		{name: "Bedrock Converse with a cache", contentType: jsonType, response: converseUsage, want: 40 + 900 + 2},
		{
			name:        "Bedrock ConverseStream",
			contentType: eventStreamType,
			response: bedrockEvent("messageStart", `{"role":"assistant"}`) +
				bedrockEvent("contentBlockDelta", `{"delta":{"text":"{\"usage\":{\"totalTokens\":9999}}"}}`) +
				bedrockEvent("metadata", converseUsage),
			want: 40 + 900 + 2,
		},
		{
			name:        "Bedrock InvokeModel in a stream",
			contentType: eventStreamType,
			response: bedrockChunk(`{"generation":"Hi"}`) +
				bedrockChunk(`{"generation":"?","amazon-bedrock-invocationMetrics":`+
					`{"inputTokenCount":40,"cacheWriteInputTokenCount":900,"outputTokenCount":2}}`),
			want: 40 + 900 + 2,
		},
		{
			name:        "Bedrock stream that fails without content",
			contentType: eventStreamType,
			response:    bedrockEvent("messageStart", `{"role":"assistant"}`) + throttled,
			want:        0,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startBudget(t, test.contentType, test.response)

			harness.Request(t, http.MethodPost, node.URL("/a"), "Hi")

			expectTokens(t, node, tokenCost{tokens: test.want})
		})
	}
}

func TestBedrockInvokeModelIsChargedByItsHeaders(t *testing.T) {
	t.Parallel()
	node, provider := nodetest.Start(t, `routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: tokens, key_by: global, quota: 100000, per: month, cost: 100, cost_from: llm_tokens}`)
	provider.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", jsonType)
		w.Header().Set("X-Amzn-Bedrock-Input-Token-Count", "4000")
		w.Header().Set("X-Amzn-Bedrock-Cache-Read-Input-Token-Count", "300")
		w.Header().Set("X-Amzn-Bedrock-Cache-Write-Input-Token-Count", "20")
		w.Header().Set("X-Amzn-Bedrock-Output-Token-Count", "1")
		_, _ = io.WriteString(w, `{"generation":"Hi"}`)
	})

	harness.Request(t, http.MethodPost, node.URL("/model/m/invoke"), "Hi")

	expectTokens(t, node, tokenCost{tokens: 4000 + 300 + 20 + 1})
}

// Gemini does not say whether an interaction has run in the background, so reading any finished one is charged.
func TestResultOfInteractionIsChargedButPollingIsFree(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		contentType string
		response    string
		want        int
	}{
		{
			name:        "finished",
			contentType: jsonType,
			response:    `{"status":"completed","usage":{"total_tokens":40000},"object":"interaction"}`,
			want:        40_000,
		},
		{
			name:        "finished, without its object type",
			contentType: jsonType,
			response:    `{"status":"completed","usage":{"total_input_tokens":9000,"total_tokens":40000}}`,
			want:        40_000,
		},
		{
			name:        "resumed stream",
			contentType: sseType,
			response: serverSentEvents(
				`{"interaction":{"usage":{"total_tokens":40000}},"event_type":"interaction.completed"}`),
			want: 40_000,
		},
		{
			name:        "poll with the usage so far",
			contentType: jsonType,
			response:    `{"status":"in_progress","usage":{"total_tokens":9000},"object":"interaction"}`,
			want:        0,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startBudget(t, test.contentType, test.response)

			node.Get("/v1/interactions/i")

			expectTokens(t, node, tokenCost{tokens: test.want})
		})
	}
}

// Calls that use no tokens must neither be charged by their size, nor look as if the gateway had missed their usage.
func TestOnlyUnexpectedLackOfUsageIsReported(t *testing.T) {
	t.Parallel()
	const promptBytes = 8000
	tests := []struct {
		request     string
		response    string
		wantTokens  int // the configured cost is 100
		wantMissing float64
	}{
		{request: "POST /v1/files", response: `{"id":"file-1"}`, wantTokens: 100},
		{request: "POST /v1/messages/count_tokens", response: `{"input_tokens":2000}`, wantTokens: 100},
		{request: "POST /v1/models/m:countTokens", response: `{"totalTokens":2000}`, wantTokens: 100},
		{request: "POST /v1/responses", response: `{"background":true,"status":"queued"}`, wantTokens: 100},
		{request: "POST /v1/interactions", response: `{"id":"i","status":"in_progress"}`, wantTokens: 100},
		{request: "DELETE /v1/responses/r", response: `{"deleted":true}`, wantTokens: 100},

		// Cohere bills a search instead of tokens.
		{
			request:    "POST /v2/rerank",
			response:   `{"results":[],"meta":{"billed_units":{"search_units":1}}}`,
			wantTokens: promptBytes / 4,
		},

		{request: "POST /v1/messages/batches", response: `{"id":"b"}`, wantTokens: promptBytes / 4, wantMissing: 1},
		{request: "POST /v9/answers", response: `{"text":"Good day"}`, wantTokens: promptBytes/4 + 8/4, wantMissing: 1},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.request), func(t *testing.T) {
			t.Parallel()
			node := startBudget(t, jsonType, test.response)
			method, path, _ := strings.Cut(test.request, " ")

			harness.Request(t, method, node.URL(path), strings.Repeat("a", promptBytes))

			expectTokens(t, node, tokenCost{tokens: test.wantTokens, unknown: 1})
			if got := node.Metrics().Sum(missingUsageMetric); got != test.wantMissing {
				t.Errorf("%s is %v, want %v", missingUsageMetric, got, test.wantMissing)
			}
		})
	}
}

func TestStatusNamesRouteWithoutUsageForTenMinutes(t *testing.T) {
	t.Parallel()
	start := time.Now()
	var elapsed atomic.Int64
	clock := func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
	node := harness.StartWithClock(t, nodetest.ConfigFile(`routes:
  - name: chat
    path: /a
    upstream: "`+harness.StartUpstream(t).URL+`"
    rate_limit:
      - {name: daily, key_by: global, quota: 100000, per: day, cost: 100, cost_from: llm_tokens}
      - {name: monthly, key_by: global, quota: 900000, per: month, cost: 100, cost_from: llm_tokens}`), clock)
	isNamed := func() bool {
		var view status.View
		node.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return slices.ContainsFunc(view.Notes, func(note status.Problem) bool {
			return note.Text == "responses on route chat have no token usage, so their cost is estimated"
		})
	}

	harness.Request(t, http.MethodPost, node.URL("/a"), "Hi")
	testutil.Eventually(t, "the status names the route", isNamed)
	if got := node.Metrics().Sum(missingUsageMetric); got != 1 {
		t.Errorf("%s is %v, want 1 for one response under two limits", missingUsageMetric, got)
	}

	elapsed.Store(int64(11 * time.Minute))
	testutil.Eventually(t, "the note is gone", func() bool { return !isNamed() })
}
