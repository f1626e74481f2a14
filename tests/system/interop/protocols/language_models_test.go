package protocols

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anthropics/anthropic-sdk-go/v2"
	anthropicoption "github.com/anthropics/anthropic-sdk-go/v2/option"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"
	"github.com/openai/openai-go/v3/responses"
	"google.golang.org/genai"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// usage is what each response of the provider costs: 49,000 tokens of input and 1,000 of output.
const usage = 50_000

var prompt = strings.Repeat("word ", 40_000) // 200 KB

// provider responds as the API references of OpenAI, Anthropic and Gemini describe.
func provider(w http.ResponseWriter, r *http.Request) {
	raw, _ := io.ReadAll(r.Body)
	body := string(raw)
	headers := fmt.Sprint(r.Header)
	hasOnlyOwnKey := strings.Contains(headers, "key-of-backup") && strings.Count(headers, "key-of") == 1
	if !strings.Contains(body, prompt) || !hasOnlyOwnKey {
		http.Error(w, "wrong prompt or keys: "+headers, http.StatusBadRequest)
		return
	}

	var whole string
	var events []string
	switch r.URL.Path {
	case "/v1/chat/completions":
		const counts = `"usage":{"prompt_tokens":49000,"completion_tokens":1000,"total_tokens":50000}`
		whole = `{"object":"chat.completion","choices":[{"message":{"role":"assistant","content":"Hi"}}],` +
			counts + `}`
		events = []string{
			`data: {"object":"chat.completion.chunk","choices":[{"delta":{"content":"Hi"}}],"usage":null}`,
		}
		if strings.Contains(body, `"include_usage":true`) {
			events = append(events, `data: {"object":"chat.completion.chunk","choices":[],`+counts+`}`)
		}
		events = append(events, "data: [DONE]")
	case "/v1/responses":
		whole = `{"object":"response","output":[],` +
			`"usage":{"input_tokens":49000,"output_tokens":1000,"total_tokens":50000}}`
		events = []string{
			"event: response.created\n" + `data: {"type":"response.created","response":{"usage":null}}`,
			"event: response.completed\n" + `data: {"type":"response.completed","response":` + whole + `}`,
		}
	case "/v1/messages":
		const message = `{"type":"message","role":"assistant","content":[],"usage":{"input_tokens":4000,` +
			`"cache_creation_input_tokens":5000,"cache_read_input_tokens":40000,"output_tokens":%d}}`
		whole = fmt.Sprintf(message, 1000)
		events = []string{
			"event: message_start\n" + `data: {"type":"message_start","message":` + fmt.Sprintf(message, 1) + `}`,
			"event: message_delta\n" + `data: {"type":"message_delta","delta":{},"usage":{"output_tokens":1000}}`,
			"event: message_stop\n" + `data: {"type":"message_stop"}`,
		}
	default:
		const chunk = `{"candidates":[{"content":{"parts":[{"text":"Hi"}]}}],"usageMetadata":{"totalTokenCount":%d}}`
		whole = fmt.Sprintf(chunk, usage)
		events = []string{"data: " + fmt.Sprintf(chunk, 49_001), "data: " + whole}
	}

	if !strings.Contains(body, `"stream":true`) && r.URL.Query().Get("alt") != "sse" {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, whole)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for _, event := range events {
		_, _ = io.WriteString(w, event+"\n\n")
		_ = http.NewResponseController(w).Flush()
	}
}

// startGuide runs the first example of docs/guides/language-models.md with a primary that fails, and with provider as
// the backup. The API key key-of-ann has a budget of 1,000,000 tokens. replacements are pairs of an old and a new text
// in the example.
func startGuide(t *testing.T, replacements ...string) *harness.Node {
	t.Helper()
	guide, err := os.ReadFile(harness.Path("docs/guides/language-models.md"))
	if err != nil {
		t.Fatal(err)
	}

	var failures atomic.Int32
	primary := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader([]int{429, 503}[failures.Add(1)%2])
	}))
	backup := httptest.NewServer(http.HandlerFunc(provider))
	t.Cleanup(primary.Close)
	t.Cleanup(backup.Close)

	replacements = append(replacements, "https://api.openai.com", primary.URL, "https://llm.example.com", backup.URL)
	example := regexp.MustCompile("(?s)```yaml.*?\n(.*?)```").FindStringSubmatch(string(guide))[1]
	config := strings.NewReplacer(replacements...).Replace(example) + fmt.Sprintf(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
api_key_auth: {headers: [X-API-Key, X-Goog-Api-Key]}
api_keys: [{name: ann, hash: "sha256:%x"}]
`, sha256.Sum256([]byte("key-of-ann")))
	return harness.Start(t, config,
		"JWT_SECRET=a-secret-with-more-than-32-characters", "PRIMARY_KEY=key-of-primary", "BACKUP_KEY=key-of-backup")
}

// waitForUsage waits until the user has been charged between least and most tokens in all.
func waitForUsage(t *testing.T, node *harness.Node, least, most int) {
	t.Helper()
	testutil.Eventually(t, fmt.Sprintf("%d to %d tokens are used", least, most), func() bool {
		var state struct{ Used int }
		node.AdminRequest("GET", "/limits/tokens?key=key:ann", "").JSON(t, &state)
		return least <= state.Used && state.Used <= most
	})
}

// eventStream is a streamed response of the SDKs of OpenAI and Anthropic.
type eventStream interface {
	Next() bool
	Err() error
}

// drain reads a stream to its end.
func drain(stream eventStream) error {
	for stream.Next() {
		continue
	}
	return stream.Err()
}

// The gateway charges the tokens that each kind of OpenAI response reports, until the budget is used up.
func TestOpenAISDK(t *testing.T) {
	t.Parallel()
	node := startGuide(t)
	ctx := t.Context()
	client := openai.NewClient(
		option.WithBaseURL(node.URL("/v1")), option.WithAPIKey("key-of-ann"), option.WithMaxRetries(0))

	chat := openai.ChatCompletionNewParams{
		Model:    "m",
		Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage(prompt)},
	}
	withUsage := chat
	withUsage.StreamOptions.IncludeUsage = openai.Bool(true)
	input := responses.ResponseNewParams{
		Model: "m",
		Input: responses.ResponseNewParamsInputUnion{OfString: openai.String(prompt)},
	}
	calls := []func() error{
		func() error { _, err := client.Chat.Completions.New(ctx, chat); return err },
		func() error { return drain(client.Chat.Completions.NewStreaming(ctx, withUsage)) },
		func() error { _, err := client.Responses.New(ctx, input); return err },
		func() error { return drain(client.Responses.NewStreaming(ctx, input)) },
	}

	// 19 calls of 50,000 tokens leave room for one more in the budget of 1,000,000.
	for i := range 19 {
		if err := calls[i%len(calls)](); err != nil {
			t.Fatalf("call %d: %v", i+1, err)
		}
		waitForUsage(t, node, (i+1)*usage, (i+1)*usage)
	}

	// A stream without IncludeUsage hides its usage, so the gateway estimates a token for every 4 bytes
	// (bytesPerToken). The prompt of 200 KB makes 50,000, which uses up the budget. The JSON around it and the events
	// add a few; the 100 are slack for those.
	if err := drain(client.Chat.Completions.NewStreaming(ctx, chat)); err != nil {
		t.Fatal(err)
	}
	waitForUsage(t, node, 1_000_000, 1_000_100)

	// The budget is used up, so the next call is refused.
	err := calls[0]()
	if refusal, ok := errors.AsType[*openai.Error](err); !ok || refusal.StatusCode != http.StatusTooManyRequests {
		t.Errorf("got %v, want a 429", err)
	}
}

// The gateway charges whole and streamed Anthropic messages, including their cached tokens. Each reports 4,000 of
// input, 5,000 written to the cache, 40,000 read from it and 1,000 of output: 50,000 in all.
func TestAnthropicSDK(t *testing.T) {
	t.Parallel()
	// The example is for OpenAI. Anthropic has another path, and another header for the provider's key.
	node := startGuide(t,
		`"/v1/responses"`, `"/v1/messages"`,
		`Authorization: "Bearer `, `X-Api-Key: "`,
		"1000000", "100000") // a budget for two messages
	client := anthropic.NewClient(
		anthropicoption.WithBaseURL(node.URL("")),
		anthropicoption.WithAPIKey("key-of-ann"),
		anthropicoption.WithMaxRetries(0))
	message := anthropic.MessageNewParams{
		Model:     "m",
		MaxTokens: 1000,
		Messages:  []anthropic.MessageParam{anthropic.NewUserMessage(anthropic.NewTextBlock(prompt))},
	}

	if _, err := client.Messages.New(t.Context(), message); err != nil {
		t.Fatal(err)
	}
	waitForUsage(t, node, usage, usage)

	if err := drain(client.Messages.NewStreaming(t.Context(), message)); err != nil {
		t.Fatal(err)
	}
	waitForUsage(t, node, 2*usage, 2*usage)

	// With its default of two retries, the SDK must not sleep until the budget resets. The gateway prevents that with
	// X-Should-Retry: false. If the SDK slept, the minute would end the call with another error than the 429.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := client.Messages.New(ctx, message, anthropicoption.WithMaxRetries(2))
	if refusal, ok := errors.AsType[*anthropic.Error](err); !ok || refusal.StatusCode != http.StatusTooManyRequests {
		t.Errorf("got %v, want a 429", err)
	}
}

// The gateway charges whole and streamed Gemini responses. Each chunk has a running total, so only the last counts. The
// stream reports 49,001 tokens and then 50,000.
func TestGeminiSDK(t *testing.T) {
	t.Parallel()
	// The example is for OpenAI. Gemini has other paths, and another header for the provider's key.
	node := startGuide(t,
		`"/v1/responses"`, `"/v1/models/*"`,
		`Authorization: "Bearer `, `X-Goog-Api-Key: "`)
	client, err := genai.NewClient(t.Context(), &genai.ClientConfig{
		APIKey:      "key-of-ann",
		Backend:     genai.BackendGeminiAPI,
		HTTPOptions: genai.HTTPOptions{BaseURL: node.URL("")},
	})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := client.Models.GenerateContent(t.Context(), "m", genai.Text(prompt), nil); err != nil {
		t.Fatal(err)
	}
	waitForUsage(t, node, usage, usage)

	for _, err := range client.Models.GenerateContentStream(t.Context(), "m", genai.Text(prompt), nil) {
		if err != nil {
			t.Fatal(err)
		}
	}
	waitForUsage(t, node, 2*usage, 2*usage)
}
