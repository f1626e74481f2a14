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

const tokenBudget = `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    timeout_ms: 1000
    rate_limit: {name: tokens, quota: 1000000, per: month, key_by: global, cost: 100, cost_from: llm_tokens}`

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

func TestTokenEstimate(t *testing.T) {
	t.Parallel()
	type testCase struct {
		promptBytes int
		headers     []string // of the request
		provider    http.HandlerFunc
		wantCost    int
	}
	f := func(name string, c testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			inBubble(t, func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				c.provider(w, r)
			}, func(b *bubble) {
				g := b.start(tokenBudget)
				g.send(http.MethodPost, "/a", strings.Repeat("a", c.promptBytes), c.headers...)
				if got := g.used("tokens", ""); got != c.wantCost {
					b.Errorf("the request costs %d, want %d", got, c.wantCost)
				}
			})
		})
	}

	respond := func(contentType string, parts ...string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", contentType)
			_, _ = io.WriteString(w, strings.Join(parts, ""))
			_ = http.NewResponseController(w).Flush()
		}
	}
	stream := func(events ...string) http.HandlerFunc { return respond("text/event-stream", events...) }
	broken := func(begin http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			begin(w, r)
			synctest.Wait()
			panic(http.ErrAbortHandler)
		}
	}

	f("stream without usage", testCase{
		promptBytes: 40,
		provider:    stream(strings.Repeat(openAIChunk, 1000), openAIDone),
		wantCost:    1100,
	})
	f("long prompt", testCase{promptBytes: 2000, provider: stream(openAIChunk), wantCost: 501})
	f("photo", testCase{promptBytes: 2 << 20, provider: stream(openAIChunk), wantCost: 10_001})
	f("compressed prompt", testCase{
		promptBytes: 2000,
		provider:    stream(openAIChunk),
		headers:     []string{"Content-Encoding", "gzip"},
		wantCost:    501,
	})
	f("comments and text", testCase{
		promptBytes: 40,
		provider:    stream(": keep-alive\n\n", "data: text\n\n", "data:\n\n", openAIChunk),
		wantCost:    101,
	})
	f("NDJSON", testCase{
		promptBytes: 2000,
		provider:    respond("application/x-ndjson", strings.Repeat(`{"a":{"b":[{}]}}`+"\n", 7)),
		wantCost:    507,
	})
	f("usage", testCase{
		promptBytes: 2000,
		provider:    stream(openAIChunk, `data: {"usage":{"total_tokens":7}}`+"\n\n", openAIDone),
		wantCost:    7,
	})

	f("upload", testCase{promptBytes: 3 << 20, provider: respond("application/json", `{"id":"file-1"}`), wantCost: 100})
	f("audio", testCase{
		promptBytes: 2000,
		provider:    respond("audio/mpeg", strings.Repeat("a", 600_000)),
		wantCost:    100,
	})

	f("timeout", testCase{
		promptBytes: 2000,
		provider:    func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
		wantCost:    500,
	})
	f("broken document", testCase{
		promptBytes: 2000,
		provider:    broken(respond("application/json", `{"choices":[`)),
		wantCost:    500,
	})
	f("broken stream with less usage", testCase{
		promptBytes: 4000,
		provider:    broken(stream(messageStart, messageDelta)),
		wantCost:    1003,
	})
	f("broken stream with more usage", testCase{
		promptBytes: 2000,
		provider:    broken(stream(messageStart, messageDelta)),
		wantCost:    700,
	})

	f("only an error", testCase{
		promptBytes: 400_000,
		provider:    stream(overloaded),
		headers:     []string{"Content-Encoding", "gzip"},
		wantCost:    0,
	})
	f("error of Chat Completions", testCase{promptBytes: 2000, provider: stream(openAIError, openAIDone), wantCost: 0})
	f("error of Responses", testCase{promptBytes: 2000, provider: stream(responseCreated, responseFailed), wantCost: 0})
	f("error of Messages", testCase{promptBytes: 2000, provider: stream(messageStart, overloaded), wantCost: 0})
	f("error of Ollama", testCase{
		promptBytes: 2000,
		provider:    respond("application/x-ndjson", `{"error":"out of memory"}`+"\n"),
		wantCost:    0,
	})
	f("error in an empty block", testCase{
		promptBytes: 2000,
		provider:    stream(`data: {"type":"content_block_start","index":0}`+"\n\n", overloaded),
		wantCost:    0,
	})
	f("error in an empty item", testCase{
		promptBytes: 2000,
		provider: stream(`data: {"type":"response.output_item.added"}`+"\n\n",
			`data: {"type":"response.content_part.added"}`+"\n\n", responseFailed),
		wantCost: 0,
	})
	withRole := strings.Replace(openAIChunk, `"content"`, `"role":"assistant","content"`, 1)
	f("error after the role", testCase{
		promptBytes: 2000,
		provider:    stream(strings.Replace(withRole, "Hi", "", 1), openAIError),
		wantCost:    0,
	})
	f("error after the role with content", testCase{
		promptBytes: 2000,
		provider:    stream(withRole, openAIError),
		wantCost:    502,
	})
	f("error after content", testCase{promptBytes: 2000, provider: stream(openAIChunk, openAIError), wantCost: 502})
	f("error after content and usage", testCase{
		promptBytes: 4000,
		provider:    stream(messageStart, messageDelta, overloaded),
		wantCost:    1004,
	})
	f("content after an error", testCase{promptBytes: 2000, provider: stream(openAIError, openAIChunk), wantCost: 502})
	f("error after unknown JSON", testCase{
		promptBytes: 2000,
		provider:    stream(`data: {"token":"Hi"}`+"\n\n", openAIError),
		wantCost:    502,
	})
	f("error after unknown text", testCase{
		promptBytes: 2000,
		provider:    stream("data: Hi\n\n", openAIError),
		wantCost:    501,
	})
	f("error that a model has written", testCase{
		promptBytes: 2000,
		provider:    stream(`data: {"text":"{\"error\":{}}"}` + "\n\n"),
		wantCost:    501,
	})
	f("error that is null", testCase{
		promptBytes: 2000,
		provider:    stream(`data: {"error":null,"text":"Hi"}` + "\n\n"),
		wantCost:    501,
	})
}

// The response of the first attempt is discarded unread. That must not make the complete one look cut short.
func TestTokensAfterRetry(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	inBubble(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		if attempts.Add(1) > 1 {
			fmt.Fprint(w, `{"usage":{"total_tokens":7}}`)
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}, func(b *bubble) {
		g := b.start(tokenBudget + "\n    retry: {attempts: 1, methods: [POST], statuses: [503]}")
		g.send(http.MethodPost, "/a", strings.Repeat("a", 2000))

		g.expectLog(`"tries":2`)
		if g.used("tokens", "") != 7 {
			b.Errorf("the request costs %d, want 7", g.used("tokens", ""))
		}
	})
}

func TestTokensOfCancelledPrompt(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	inBubble(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}, func(b *bubble) {
		g := b.start(strings.Replace(tokenBudget, "timeout_ms: 1000", "timeout_ms: 600000", 1))
		const head = "POST /a HTTP/1.1\r\nHost: a\r\nContent-Encoding: gzip\r\nContent-Length: 800\r\n\r\n"
		conn, _ := g.dial(head + strings.Repeat("a", 800))
		b.must(conn.Close())
		time.Sleep(time.Minute)

		g.expectLog(`"status":499`)
		if g.used("tokens", "") != 200 {
			b.Errorf("the request costs %d, want 200", g.used("tokens", ""))
		}
	})
}

func TestTokensOfWebSocket(t *testing.T) {
	t.Parallel()
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\n"+upgrade+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
		_, _ = io.CopyN(io.Discard, conn, 2000)
	}, func(b *bubble) {
		g := b.start(tokenBudget)
		conn, r := g.dial("GET /a HTTP/1.1\r\nHost: a\r\n" + upgrade +
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
		_ = g.readResponse(r, http.StatusSwitchingProtocols).Body.Close()
		fmt.Fprint(conn, strings.Repeat("a", 2000))
		b.must(conn.Close())
		time.Sleep(time.Minute)
		if got := g.used("tokens", ""); got != 500 {
			b.Errorf("the connection costs %d, want 500", got)
		}
	})
}

// Without the concurrency limit, the first wave would spend 2,000,000 tokens.
func TestConcurrencyLimitBoundsOverspending(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(time.Second)
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"usage":{"total_tokens":20000}}`)
	}, func(b *bubble) {
		g := b.start(`routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: tokens, key_by: global, quota: 100000, per: month, cost: 1000, cost_from: llm_tokens}
      - {key_by: global, concurrency: 4}`)

		for range 2 {
			for range 120 {
				go g.send(http.MethodPost, "/a", "Hi")
				synctest.Wait()
			}
			time.Sleep(time.Minute)
		}
		if got := g.used("tokens", ""); got != 100_000 {
			b.Errorf("spent %d tokens, want 100000", got)
		}
	})
}
