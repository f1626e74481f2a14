package virtual

import (
	"cmp"
	"io"
	"net/http"
	"strings"
	"testing"
)

const splitBudgets = `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    timeout_ms: 1000
    rate_limit:
      - {name: input, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_input_tokens}
      - {name: output, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_output_tokens}
      - {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}
`

// A prompt is estimated at a token for 4 bytes, but at least at the configured cost of 100. A response is estimated at
// a token for 4 bytes of text, but at least at one for each JSON event. messageStart has two events, and reports 700
// tokens of input.
func TestInputAndOutputAddUpToLLMTokensWhateverTheResponse(t *testing.T) {
	t.Parallel()
	const usage = `"usage":{"prompt_tokens":900,"completion_tokens":30,"total_tokens":930}`
	answer := strings.Repeat("Good day. ", 400) // 1,000 tokens
	document := func(body string) http.HandlerFunc { return respondWith("application/json", body) }
	failWith := func(body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, body)
		}
	}

	tests := []struct {
		name       string
		request    string // POST /a by default
		bytes      int    // of the request body
		provider   http.HandlerFunc
		wantInput  int
		wantOutput int
	}{
		{
			name:       "stream without include_usage",
			bytes:      36_000,
			provider:   streamOf(strings.Repeat(openAIChunk, 300), openAIDone),
			wantInput:  36_000 / 4,
			wantOutput: 300,
		},
		{
			name:       "short prompt",
			bytes:      40,
			provider:   streamOf(openAIChunk),
			wantInput:  100,
			wantOutput: 1,
		},
		{
			name:       "audio",
			bytes:      2000,
			provider:   respondWith("audio/mpeg", strings.Repeat("a", 512_000)),
			wantInput:  2000 / 4,
			wantOutput: 512_000 / 256,
		},
		{
			name:       "usage without the output",
			provider:   document(`{"text":"` + answer + `","usage":{"prompt_tokens":5}}`),
			wantInput:  5,
			wantOutput: 1000,
		},

		{
			name:       "only a total",
			provider:   document(`{"text":"` + answer + `","usage":{"total_tokens":5000}}`),
			wantInput:  5000 - 1000,
			wantOutput: 1000,
		},
		{
			name:       "only a total, which is less than the text suggests",
			provider:   document(`{"text":"` + answer + `","usage":{"total_tokens":800}}`),
			wantInput:  0,
			wantOutput: 800,
		},
		{
			name:       "only a total in a stream",
			provider:   streamOf(strings.Repeat(openAIChunk, 30), `data: {"usage":{"total_tokens":500}}`+"\n\n"),
			wantInput:  500 - 31,
			wantOutput: 31,
		},
		{
			name: "zeros beside a total",
			provider: document(`{"text":"` + answer + `",` +
				`"usage":{"prompt_tokens":0,"completion_tokens":0,"total_tokens":5000}}`),
			wantInput:  5000 - 1000,
			wantOutput: 1000,
		},

		{
			name:       "timeout",
			bytes:      2000,
			provider:   hang,
			wantInput:  2000 / 4,
			wantOutput: 0,
		},
		{
			name:       "connection that breaks before the response",
			bytes:      2000,
			provider:   func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
			wantInput:  100,
			wantOutput: 0,
		},
		{
			name:       "broken stream without usage",
			bytes:      2000,
			provider:   breakOffAfter(streamOf(openAIChunk, openAIChunk)),
			wantInput:  2000 / 4,
			wantOutput: 2,
		},
		{
			name:       "broken stream with its input and content",
			bytes:      2000,
			provider:   breakOffAfter(streamOf(messageStart, messageDelta)),
			wantInput:  700 - 3,
			wantOutput: 3,
		},
		{
			name:       "broken stream with its input and no content",
			bytes:      2000,
			provider:   breakOffAfter(streamOf(messageStart)),
			wantInput:  700,
			wantOutput: 0,
		},
		{
			name:       "broken stream with its whole usage",
			provider:   breakOffAfter(streamOf(strings.Repeat(openAIChunk, 50), "data: {"+usage+"}\n\n")),
			wantInput:  900,
			wantOutput: 30,
		},
		{
			name:       "broken stream with less usage than the estimate",
			bytes:      8000,
			provider:   breakOffAfter(streamOf(strings.Repeat(openAIChunk, 50), "data: {"+usage+"}\n\n")),
			wantInput:  8000 / 4,
			wantOutput: 51,
		},

		{
			name:       "error event without content",
			bytes:      2000,
			provider:   streamOf(messageStart, overloaded),
			wantInput:  0,
			wantOutput: 0,
		},
		{
			name:       "error event after content",
			bytes:      2000,
			provider:   streamOf(openAIChunk, openAIError),
			wantInput:  2000 / 4,
			wantOutput: 2,
		},
		{
			name:       "error status",
			provider:   failWith(`{"error":{"message":"The prompt is too long"}}`),
			wantInput:  0,
			wantOutput: 0,
		},
		{
			name:       "error status with usage",
			provider:   failWith("{" + usage + "}"),
			wantInput:  900,
			wantOutput: 30,
		},

		{
			name:       "upload",
			request:    "POST /v1/files",
			bytes:      2000,
			provider:   document(`{"id":"file-1","filename":"questions.jsonl"}`),
			wantInput:  100,
			wantOutput: 0,
		},
		{
			name:       "rerank",
			bytes:      2000,
			provider:   document(`{"results":[{"text":"Good day"}],"meta":{"billed_units":{"search_units":1}}}`),
			wantInput:  2000 / 4,
			wantOutput: 0,
		},
		{
			name:       "stored response",
			request:    "GET /v1/responses/r",
			provider:   document("{" + usage + "}"),
			wantInput:  0,
			wantOutput: 0,
		},
		{
			name:       "result of a background job",
			request:    "GET /v1/responses/r",
			provider:   document(`{"background":true,` + usage + "}"),
			wantInput:  900,
			wantOutput: 30,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			upstream := func(w http.ResponseWriter, r *http.Request) {
				discardBody(w, r)
				test.provider(w, r)
			}
			inBubble(t, upstream, func(b *bubble) {
				node := b.start(splitBudgets)
				method, path, _ := strings.Cut(cmp.Or(test.request, "POST /a"), " ")

				node.send(method, path, strings.Repeat("a", test.bytes))

				node.expectUsed("input", everybody, test.wantInput)
				node.expectUsed("output", everybody, test.wantOutput)
				node.expectUsed("tokens", everybody, test.wantInput+test.wantOutput)
			})
		})
	}
}

func TestLogSaysWhetherInputOrOutputIsEstimated(t *testing.T) {
	t.Parallel()
	text := `"text":"` + strings.Repeat("Good day. ", 400) + `"`
	inputOnly := `{` + text + `,"usage":{"prompt_tokens":5}}`
	totalOnly := `{` + text + `,"usage":{"total_tokens":5000}}`
	const rerank = `{"meta":{"billed_units":{"search_units":1}}}`

	tests := []struct {
		name     string
		costFrom string
		response string
		wantLog  string
	}{
		{
			name:     "reported input",
			costFrom: "llm_input_tokens",
			response: inputOnly,
			wantLog:  `"costs_estimated":false`,
		},
		{
			name:     "missing output",
			costFrom: "llm_output_tokens",
			response: inputOnly,
			wantLog:  `"costs_estimated":true`,
		},
		{
			name:     "input of a total",
			costFrom: "llm_input_tokens",
			response: totalOnly,
			wantLog:  `"costs_estimated":true`,
		},
		{
			name:     "output of a total",
			costFrom: "llm_output_tokens",
			response: totalOnly,
			wantLog:  `"costs_estimated":true`,
		},
		{
			name:     "input of a rerank",
			costFrom: "llm_input_tokens",
			response: rerank,
			wantLog:  `"costs_estimated":true`,
		},
		{
			name:     "output of a rerank",
			costFrom: "llm_output_tokens",
			response: rerank,
			wantLog:  `"costs_estimated":false`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, respondWith("application/json", test.response), func(b *bubble) {
				node := b.start(strings.Replace(tokenBudget, "llm_tokens", test.costFrom, 1))

				node.send(http.MethodPost, "/a", "")

				node.expectLog(test.wantLog)
			})
		})
	}
}

// A rate keeps the reserved tokens if a cost is unknown, so an output of 0 must not look unknown.
func TestRatesChargeInputAndOutputApart(t *testing.T) {
	t.Parallel()
	embedding := respondWith("application/json", `{"usage":{"prompt_tokens":800,"total_tokens":800}}`)

	inBubble(t, embedding, func(b *bubble) {
		node := b.start(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: input, rate: 10000, per: day, key_by: global, cost_from: llm_input_tokens}
      - {name: output, rate: 10000, per: day, key_by: global, cost_from: llm_output_tokens}
`)

		node.send(http.MethodPost, "/a", "")

		node.expectUsed("input", everybody, 800)
		node.expectUsed("output", everybody, 0)
	})
}
