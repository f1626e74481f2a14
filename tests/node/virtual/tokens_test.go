package virtual

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// tokenBudget bills the tokens of a language model. A request counts as 100 until its real cost is known.
const tokenBudget = `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    timeout_ms: 1000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}
`

// Events as the API references of OpenAI and Anthropic describe them.
const (
	openAIChunk = `data: {"id":"chatcmpl-123","object":"chat.completion.chunk","created":1694268190,` +
		`"choices":[{"index":0,"delta":{"content":"Hi"},"finish_reason":null}]}` + "\n\n"
	openAIError     = `data: {"error": {"message": "The server had an error", "type": "server_error"}}` + "\n\n"
	openAIDone      = "data: [DONE]\n\n"
	responseCreated = `data: {"type":"response.created","response":{"error":null}}` + "\n\n" +
		`data: {"type":"response.in_progress","response":{"error":null}}` + "\n\n"
	responseFailed = `data: {"type":"response.failed","response":{"error":{"code":"server_error"}}}` + "\n\n"
	messageStart   = "event: message_start\n" +
		`data: {"type":"message_start","message":{"usage":{"input_tokens":700}}}` + "\n\n" +
		"event: ping\n" + `data: {"type": "ping"}` + "\n\n"
	messageDelta = `data: {"type":"content_block_delta","delta":{"text":"Hi"}}` + "\n\n"
	overloaded   = "event: error\n" + `data: {"type":"error","error":{"type":"overloaded_error"}}` + "\n\n"
)

// respondWith returns a provider that sends one body.
func respondWith(contentType, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		_, _ = io.WriteString(w, body)
		_ = http.NewResponseController(w).Flush()
	}
}

// streamOf returns a provider that sends an event stream.
func streamOf(events ...string) http.HandlerFunc {
	return respondWith("text/event-stream", strings.Join(events, ""))
}

// breakOffAfter returns a provider whose connection breaks before the end of its response.
func breakOffAfter(begin http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		begin(w, r)
		synctest.Wait()
		panic(http.ErrAbortHandler)
	}
}

// prompt is a request to a language model, and what it must cost.
type prompt struct {
	name     string
	bytes    int      // of the request body
	headers  []string // of the request
	provider http.HandlerFunc
	wantCost int
}

// expectCosts sends each prompt through a new gateway with [tokenBudget], and checks that exactly wantCost is billed.
// The configured cost is 100, and timeout_ms is 1000.
func expectCosts(t *testing.T, prompts []prompt) {
	for _, prompt := range prompts {
		t.Run(prompt.name, func(t *testing.T) {
			upstream := func(w http.ResponseWriter, r *http.Request) {
				discardBody(w, r)
				prompt.provider(w, r)
			}
			inBubble(t, upstream, func(b *bubble) {
				node := b.start(tokenBudget)

				node.send(http.MethodPost, "/a", strings.Repeat("a", prompt.bytes), prompt.headers...)

				node.expectUsed("tokens", everybody, prompt.wantCost)
			})
		})
	}
}

// A client can ask for a stream without usage. It then pays a token for 4 bytes of its prompt, but at least the
// configured cost of 100, and a token for 4 bytes of the response's text, but at least one for each JSON event.
func TestTokensWithoutUsageAreEstimated(t *testing.T) {
	t.Parallel()
	longEvent := `data: {"id":"event-1","text":"` + strings.Repeat("a", 400) + `"}` + "\n\n"

	expectCosts(t, []prompt{
		{
			name:     "stream without usage",
			bytes:    40,
			provider: streamOf(strings.Repeat(openAIChunk, 1000), openAIDone),
			wantCost: 100 + 1000, // [DONE] is not JSON
		},
		{name: "long prompt", bytes: 2000, provider: streamOf(openAIChunk), wantCost: 2000/4 + 1},
		{
			name:     "photo",
			bytes:    2 << 20,
			provider: streamOf(openAIChunk),
			wantCost: 100*100 + 1, // a prompt counts at most 100 times the configured cost
		},
		{
			name:     "compressed prompt",
			bytes:    2000,
			headers:  []string{"Content-Encoding", "gzip"},
			provider: streamOf(openAIChunk),
			wantCost: 2000/4 + 1, // the bytes count as they were sent
		},
		{
			name:     "comments and text",
			bytes:    40,
			provider: streamOf(": keep-alive\n\n", "data: text\n\n", "data:\n\n", openAIChunk),
			wantCost: 100 + 1, // only the last event is JSON
		},
		{
			name:     "NDJSON",
			bytes:    2000,
			provider: respondWith("application/x-ndjson", strings.Repeat(`{"a":{"b":[{}]}}`+"\n", 7)),
			wantCost: 2000/4 + 7, // each line is an event
		},
		{
			name:     "reported usage needs no estimate",
			bytes:    2000,
			provider: streamOf(openAIChunk, `data: {"usage":{"total_tokens":7}}`+"\n\n", openAIDone),
			wantCost: 7,
		},

		{
			name:     "long events",
			bytes:    2000,
			provider: streamOf(strings.Repeat(longEvent, 5)),
			wantCost: 2000/4 + 5*400/4, // the IDs are no text
		},
		{
			name:     "document",
			bytes:    2000,
			provider: respondWith("application/json", `{"answer":"`+strings.Repeat("a ", 4000)+`"}`),
			wantCost: 2000/4 + 8000/4,
		},
		{
			name:     "very long document",
			bytes:    2000,
			provider: respondWith("application/json", `{"answer":"`+strings.Repeat("a ", 1<<19)+`"}`),
			wantCost: 2000/4 + 100*100, // a response counts at most 100 times the configured cost too
		},
		{
			name:     "embedding",
			bytes:    2000,
			provider: respondWith("application/json", `{"values":[`+strings.Repeat("0.0123,", 3000)+`0]}`),
			wantCost: 2000 / 4, // numbers are no text
		},
		{
			name:     "plain text",
			bytes:    2000,
			provider: respondWith("text/plain", strings.Repeat("a", 8000)),
			wantCost: 2000/4 + 8000/4,
		},
		{
			name:     "audio",
			bytes:    2000,
			provider: respondWith("audio/mpeg", strings.Repeat("a", 512_000)),
			wantCost: 2000/4 + 512_000/256,
		},
	})
}

// Base64 has many bytes and few tokens, and what a provider adds to the model's output has none.
func TestEstimateTellsTextFromMediaAndMetadata(t *testing.T) {
	t.Parallel()
	const (
		cost        = 100                   // of the empty prompt
		mediaTokens = 102_400 * 3 / 4 / 256 // four characters of base64 are three bytes
	)
	base64 := strings.Repeat("Ab+/", 102_400/4)
	document := func(format string, values ...any) http.HandlerFunc {
		return respondWith("application/json", fmt.Sprintf(format, values...))
	}

	expectCosts(t, []prompt{
		{name: "embedding", provider: document(`{"data":[{"embedding":"%s"}]}`, base64), wantCost: cost},
		{name: "signature", provider: document(`{"thoughtSignature":"%s"}`, base64), wantCost: cost},
		{name: "encrypted reasoning", provider: document(`{"encrypted_content":"%s"}`, base64), wantCost: cost},
		{
			name:     "content filter of Azure",
			provider: document(`{"content_filter_results":{"hate":{"severity":"safe"}},"answer":"Good day"}`),
			wantCost: cost + len("Good day")/4,
		},
		{
			name:     "log probabilities",
			provider: document(`{"logprobs":{"content":[{"token":"Good"},{"token":" day"}]},"answer":"Good day"}`),
			wantCost: cost + len("Good day")/4,
		},

		{name: "image", provider: document(`{"data":[{"b64_json":"%s"}]}`, base64), wantCost: cost + mediaTokens},
		{
			name:     "image with escapes",
			provider: document(`{"result":"%s\u003d"}`, strings.ReplaceAll(base64, "/", `\/`)),
			wantCost: cost + mediaTokens + 1, // the padding is text
		},
		{
			name:     "data URL",
			provider: document(`{"url":"data:image/png;base64,%s"}`, base64),
			wantCost: cost + len("data:image/png;base64,")/4 + mediaTokens,
		},

		// Text without spaces is still text.
		{
			name:     "Chinese",
			provider: document(`{"answer":"%s"}`, strings.Repeat("好", 1000)),
			wantCost: cost + 1000*len("好")/4,
		},
		{
			name:     "escaped Chinese",
			provider: document(`{"answer":"%s"}`, strings.Repeat(`\u597d`, 1000)),
			wantCost: cost + 1000*len("u597d")/4,
		},
		{name: "answer in base64", provider: document(`{"content":"%s"}`, base64[:4000]), wantCost: cost + 4000/4},
	})
}

// A stream of Responses repeats its text at the end of each part, of each item, and of the response.
func TestRepeatedTextIsEstimatedOnce(t *testing.T) {
	t.Parallel()
	text := strings.Repeat("Hi, ", 1000)
	delta := `data: {"type":"response.output_text.delta","delta":"` + text + `"}` + "\n\n"
	repeats := `data: {"type":"response.output_text.done","text":"` + text + `"}` + "\n\n" +
		`data: {"type":"response.content_part.done","part":{"text":"` + text + `"}}` + "\n\n" +
		`data: {"type":"response.completed","response":{"output":[{"text":"` + text + `"}]}}` + "\n\n"

	expectCosts(t, []prompt{
		{name: "whole stream", provider: streamOf(delta, repeats), wantCost: 100 + len(text)/4},
		{name: "stream resumed after the deltas", provider: streamOf(repeats), wantCost: 100 + len(text)/4},
	})
}

func TestUsageWithoutTheOutputIsNotCheap(t *testing.T) {
	t.Parallel()
	answer := strings.Repeat("Good day. ", 400) // 1,000 tokens
	document := func(usage string) http.HandlerFunc {
		return respondWith("application/json", `{"text":"`+answer+`",`+usage+`}`)
	}
	inputOnly := `data: {"type":"message_start","message":{"usage":{"input_tokens":25,"output_tokens":1}}}` + "\n\n"
	delta := `data: {"type":"content_block_delta","delta":{"text":"` + answer + `"}}` + "\n\n"

	expectCosts(t, []prompt{
		{name: "Messages that end early", provider: streamOf(inputOnly, delta), wantCost: 25 + 1000},
		{
			name:     "Gemini before its last chunk",
			provider: document(`"usageMetadata":{"promptTokenCount":8,"totalTokenCount":8}`),
			wantCost: 8 + 1000,
		},
		{name: "unknown name", provider: document(`"usage":{"prompt_tokens":5,"generated":900}`), wantCost: 5 + 1000},
		{name: "reranker", provider: document(`"usage":{"prompt_tokens":990,"total_tokens":990}`), wantCost: 990},
		{name: "known name", provider: document(`"usage":{"prompt_tokens":5,"completion_tokens":900}`), wantCost: 905},
	})
}

// Otherwise, a client could read the result of a background job, and leave before the event that reports its usage.
func TestResumedStreamThatIsCutShortIsNotFree(t *testing.T) {
	t.Parallel()
	delta := `data: {"type":"response.output_text.delta","delta":"Good day"}` + "\n\n"

	inBubble(t, breakOffAfter(streamOf(delta)), func(b *bubble) {
		node := b.start(tokenBudget)

		node.get("/a?stream=true&starting_after=4")

		node.expectUsed("tokens", everybody, 100+len("Good day")/4)
	})
}

func TestUsageIsFoundAfterAByteOrderMark(t *testing.T) {
	t.Parallel()
	const usage = `{"usage":{"total_tokens":7}}`

	expectCosts(t, []prompt{
		{name: "document", provider: respondWith("application/json", "\uFEFF"+usage), wantCost: 7},
		{name: "stream", provider: streamOf("\uFEFFdata: " + usage + "\n\n"), wantCost: 7},
	})
}

// SDKs disconnect after the last event, which can be before the provider has ended its response.
func TestFinalUsageIsChargedEvenIfTheStreamIsCutShort(t *testing.T) {
	t.Parallel()
	const (
		usage     = `"usage":{"total_tokens":7}`
		completed = `data: {"type":"response.completed","response":{` + usage
	)
	cutAfter := func(events ...string) http.HandlerFunc { return breakOffAfter(streamOf(events...)) }

	expectCosts(t, []prompt{
		{name: "Chat Completions", provider: cutAfter("data: {"+usage+"}\n\n", openAIDone), wantCost: 7},
		{name: "Responses", provider: cutAfter(completed, "}}\n\n"), wantCost: 7},
		{
			name:     "Messages",
			bytes:    4000,
			provider: cutAfter(messageStart, messageDelta, `data: {"type":"message_stop"}`+"\n\n"),
			wantCost: 700, // as messageStart reports
		},
		{
			name:     "Interactions",
			provider: cutAfter(`data: {"interaction":{` + usage + `},"event_type":"interaction.completed"}` + "\n\n"),
			wantCost: 7,
		},

		// These streams have no final usage, so they cost the estimate.
		{name: "half of the last event", provider: cutAfter(completed), wantCost: 100},
		{name: "no usage", provider: cutAfter(openAIChunk, openAIDone), wantCost: 100 + 1},
	})
}

// The provider has worked on the prompt. So the request costs a token for 4 bytes of it and a token for each event, or
// the usage that was reported so far, if that is more.
func TestTokensOfAnIncompleteResponseAreEstimated(t *testing.T) {
	t.Parallel()
	threeEventsWith700Tokens := streamOf(messageStart, messageDelta) // messageStart has two events
	expectCosts(t, []prompt{
		{name: "timeout", bytes: 2000, provider: hang, wantCost: 2000 / 4},
		{
			name:     "broken document",
			bytes:    2000,
			provider: breakOffAfter(respondWith("application/json", `{"choices":[`)),
			wantCost: 2000 / 4,
		},
		{
			name:     "broken stream with less usage",
			bytes:    4000,
			provider: breakOffAfter(threeEventsWith700Tokens),
			wantCost: 4000/4 + 3,
		},
		{
			name:     "broken stream with more usage",
			bytes:    2000,
			provider: breakOffAfter(threeEventsWith700Tokens),
			wantCost: 700, // more than the estimate of 2000/4 + 3
		},
	})
}

// Providers report errors inside a stream with status 200. If the client has got no content, it pays nothing.
func TestStreamWithAnErrorAndNoContentIsFree(t *testing.T) {
	t.Parallel()
	const (
		emptyBlock = `data: {"type":"content_block_start","index":0}` + "\n\n"
		emptyItem  = `data: {"type":"response.output_item.added"}` + "\n\n" +
			`data: {"type":"response.content_part.added"}` + "\n\n"
	)
	onlyRole := strings.Replace(openAIChunk, `"content":"Hi"`, `"role":"assistant","content":""`, 1)

	expectCosts(t, []prompt{
		{
			name:     "only an error",
			bytes:    400_000, // neither the size nor the encoding of the prompt matters
			headers:  []string{"Content-Encoding", "gzip"},
			provider: streamOf(overloaded),
			wantCost: 0,
		},
		{name: "error of Chat Completions", bytes: 2000, provider: streamOf(openAIError, openAIDone), wantCost: 0},
		{name: "error of Responses", bytes: 2000, provider: streamOf(responseCreated, responseFailed), wantCost: 0},
		{name: "error of Messages", bytes: 2000, provider: streamOf(messageStart, overloaded), wantCost: 0},
		{
			name:     "error of Ollama",
			bytes:    2000,
			provider: respondWith("application/x-ndjson", `{"error":"out of memory"}`+"\n"),
			wantCost: 0,
		},
		// Events that only announce content are no content, like those in responseCreated and messageStart.
		{name: "error in an empty block", bytes: 2000, provider: streamOf(emptyBlock, overloaded), wantCost: 0},
		{name: "error in an empty item", bytes: 2000, provider: streamOf(emptyItem, responseFailed), wantCost: 0},
		{name: "error after the role", bytes: 2000, provider: streamOf(onlyRole, openAIError), wantCost: 0},
	})
}

// Otherwise, a client could get its content for free by provoking an error. It pays a token for 4 bytes of its prompt,
// and a token for each JSON event.
func TestStreamWithContentIsBilledDespiteAnError(t *testing.T) {
	t.Parallel()
	withRole := strings.Replace(openAIChunk, `"content"`, `"role":"assistant","content"`, 1)

	expectCosts(t, []prompt{
		{
			name:     "error after the role with content",
			bytes:    2000,
			provider: streamOf(withRole, openAIError),
			wantCost: 2000/4 + 2,
		},
		{name: "error after content", bytes: 2000, provider: streamOf(openAIChunk, openAIError), wantCost: 2000/4 + 2},
		{
			name:     "error after content and usage",
			bytes:    4000,
			provider: streamOf(messageStart, messageDelta, overloaded), // messageStart has two events
			wantCost: 4000/4 + 4,                                       // more than the 700 that messageStart reports
		},
		{
			name:     "content after an error",
			bytes:    2000,
			provider: streamOf(openAIError, openAIChunk),
			wantCost: 2000/4 + 2,
		},
		{
			name:     "error after unknown JSON",
			bytes:    2000,
			provider: streamOf(`data: {"token":"Hi"}`+"\n\n", openAIError),
			wantCost: 2000/4 + 2,
		},
		{
			name:     "error after unknown text",
			bytes:    2000,
			provider: streamOf("data: Hi\n\n", openAIError),
			wantCost: 2000/4 + 1, // the text is content, but only the error is a JSON event
		},
		{
			// The events in this case and the next ones only look like errors.
			name:     "error that a model has written",
			bytes:    2000,
			provider: streamOf(`data: {"text":"{\"error\":{}}"}` + "\n\n"),
			wantCost: 2000/4 + 14/4, // the text has 14 bytes
		},
		{
			name:     "error that is empty",
			bytes:    2000,
			provider: streamOf(`data: {"error":"","text":"Hi"}` + "\n\n"),
			wantCost: 2000/4 + 1,
		},
		{
			name:     "error that is null",
			bytes:    2000,
			provider: streamOf(`data: {"error":null,"text":"Hi"}` + "\n\n"),
			wantCost: 2000/4 + 1,
		},
	})
}

// The response of the first attempt is discarded unread. That must not make the complete one look cut short.
func TestRetriedPromptCostsItsReportedUsage(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	failOnce := func(w http.ResponseWriter, r *http.Request) {
		discardBody(w, r)
		w.Header().Set("Content-Type", "application/json")
		if attempts.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done() // the body of the 503 never ends
			return
		}
		fmt.Fprint(w, `{"usage":{"total_tokens":7}}`)
	}
	inBubble(t, failOnce, func(b *bubble) {
		node := b.start(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    timeout_ms: 1000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}
    retry: {attempts: 1, methods: [POST], statuses: [503]}
`)

		node.send(http.MethodPost, "/a", strings.Repeat("a", 2000))

		node.expectLog(`"tries":2`)
		node.expectUsed("tokens", everybody, 7) // not the estimate of 2000/4
	})
}

// The provider has the prompt, so a client that leaves before the response pays an estimate. Content-Encoding must not
// change that.
func TestCancelledPromptIsBilledByItsSize(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	readAndHang := func(w http.ResponseWriter, r *http.Request) {
		discardBody(w, r)
		hang(w, r)
	}
	inBubble(t, readAndHang, func(b *bubble) {
		node := b.start(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    timeout_ms: 600000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}
`)

		const header = "POST /a HTTP/1.1\r\nHost: a\r\nContent-Encoding: gzip\r\nContent-Length: 800\r\n\r\n"
		conn, _ := node.dial(header + strings.Repeat("a", 800))
		b.must(conn.Close())
		time.Sleep(time.Minute) // ample time to notice that, and less than timeout_ms

		node.expectLog(`"status":499`)              // the client has left
		node.expectUsed("tokens", everybody, 800/4) // a token for 4 bytes
	})
}

// The gateway cannot read the usage in a WebSocket. So all that the client sends counts as its prompt.
func TestWebSocketIsBilledByWhatItsClientHasSent(t *testing.T) {
	t.Parallel()
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	acceptAndRead := func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\n"+upgrade+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
		_, _ = io.CopyN(io.Discard, conn, 2000)
	}
	inBubble(t, acceptAndRead, func(b *bubble) {
		node := b.start(tokenBudget)
		conn, r := node.dial("GET /a HTTP/1.1\r\nHost: a\r\n" + upgrade +
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
		_ = node.expectResponse(r, http.StatusSwitchingProtocols).Body.Close()

		fmt.Fprint(conn, strings.Repeat("a", 2000))
		b.must(conn.Close())
		time.Sleep(time.Minute) // ample time for the WebSocket to end and be billed

		node.expectUsed("tokens", everybody, 2000/4) // a token for 4 bytes
	})
}

// Each request reserves 1,000 tokens at first, but costs 20,000. Without the concurrency limit, the quota would admit
// 100 at once, and they would spend 2,000,000.
func TestConcurrencyLimitBoundsOverspending(t *testing.T) {
	t.Parallel()
	provider := func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(time.Second)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"usage":{"total_tokens":20000}}`)
	}
	inBubble(t, provider, func(b *bubble) {
		node := b.start(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: tokens, key_by: global, quota: 100000, per: month, cost: 1000, cost_from: llm_tokens}
      - {key_by: global, concurrency: 4}
`)

		// Two waves of 120 requests arrive. Four of the first wave pass, and spend 80,000. From then on, a request
		// reserves the average cost, so only one of the second wave fits into the quota.
		for range 2 {
			for range 120 {
				go node.send(http.MethodPost, "/a", "Hi")
				synctest.Wait()
			}
			time.Sleep(time.Minute)
		}

		b.expectReceived(4 + 1)
		node.expectUsed("tokens", everybody, 5*20_000)
	})
}
