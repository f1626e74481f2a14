package server_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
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
	f := func(name string, promptBytes int, provider http.HandlerFunc, want int, headers ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			inBubble(t, func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				provider(w, r)
			}, func(b *bubble) {
				g := b.start(tokenBudget)
				g.send(http.MethodPost, "/a", strings.Repeat("a", promptBytes), headers...)
				if got := g.used("tokens", ""); got != want {
					b.Errorf("the request costs %d, want %d", got, want)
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

	f("stream without usage", 40, stream(strings.Repeat(openAIChunk, 1000), openAIDone), 1100)
	f("long prompt", 2000, stream(openAIChunk), 501)
	f("photo", 2<<20, stream(openAIChunk), 10_001)
	f("compressed prompt", 2000, stream(openAIChunk), 501, "Content-Encoding", "gzip")
	f("comments and text", 40, stream(": keep-alive\n\n", "data: text\n\n", "data:\n\n", openAIChunk), 101)
	f("NDJSON", 2000, respond("application/x-ndjson", strings.Repeat(`{"a":{"b":[{}]}}`+"\n", 7)), 507)
	f("usage", 2000, stream(openAIChunk, `data: {"usage":{"total_tokens":7}}`+"\n\n", openAIDone), 7)

	f("upload", 3<<20, respond("application/json", `{"id":"file-1"}`), 100)
	f("audio", 2000, respond("audio/mpeg", strings.Repeat("a", 600_000)), 100)

	f("timeout", 2000, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, 500)
	f("broken document", 2000, broken(respond("application/json", `{"choices":[`)), 500)
	f("broken stream with less usage", 4000, broken(stream(messageStart, messageDelta)), 1003)
	f("broken stream with more usage", 2000, broken(stream(messageStart, messageDelta)), 700)

	f("only an error", 400_000, stream(overloaded), 0, "Content-Encoding", "gzip")
	f("error of Chat Completions", 2000, stream(openAIError, openAIDone), 0)
	f("error of Responses", 2000, stream(responseCreated, responseFailed), 0)
	f("error of Messages", 2000, stream(messageStart, overloaded), 0)
	f("error of Ollama", 2000, respond("application/x-ndjson", `{"error":"out of memory"}`+"\n"), 0)
	f("error in an empty block", 2000, stream(`data: {"type":"content_block_start","index":0}`+"\n\n", overloaded), 0)
	f("error in an empty item", 2000, stream(`data: {"type":"response.output_item.added"}`+"\n\n",
		`data: {"type":"response.content_part.added"}`+"\n\n", responseFailed), 0)
	withRole := strings.Replace(openAIChunk, `"content"`, `"role":"assistant","content"`, 1)
	f("error after the role", 2000, stream(strings.Replace(withRole, "Hi", "", 1), openAIError), 0)
	f("error after the role with content", 2000, stream(withRole, openAIError), 502)
	f("error after content", 2000, stream(openAIChunk, openAIError), 502)
	f("error after content and usage", 4000, stream(messageStart, messageDelta, overloaded), 1004)
	f("content after an error", 2000, stream(openAIError, openAIChunk), 502)
	f("error after unknown JSON", 2000, stream(`data: {"token":"Hi"}`+"\n\n", openAIError), 502)
	f("error after unknown text", 2000, stream("data: Hi\n\n", openAIError), 501)
	f("error that a model has written", 2000, stream(`data: {"text":"{\"error\":{}}"}`+"\n\n"), 501)
	f("error that is null", 2000, stream(`data: {"error":null,"text":"Hi"}`+"\n\n"), 501)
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
		if g.expectLog(`"tries":2`); g.used("tokens", "") != 7 {
			b.Errorf("the request costs %d, want 7", g.used("tokens", ""))
		}
	})
}

func TestTokensOfCancelledPrompt(t *testing.T) {
	t.Parallel()
	harness.RequireDisconnectDetection(t)
	inBubble(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}, func(b *bubble) {
		g := b.start(strings.Replace(tokenBudget, "timeout_ms: 1000", "timeout_ms: 600000", 1))
		const head = "POST /a HTTP/1.1\r\nHost: a\r\nContent-Encoding: gzip\r\nContent-Length: 800\r\n\r\n"
		conn, _ := g.dial(head + strings.Repeat("a", 800))
		b.must(conn.Close())
		time.Sleep(time.Minute)
		if g.expectLog(`"status":499`); g.used("tokens", "") != 200 {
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
