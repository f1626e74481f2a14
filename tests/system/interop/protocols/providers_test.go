package protocols

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/anthropics/anthropic-sdk-go/v2"
	anthropicoption "github.com/anthropics/anthropic-sdk-go/v2/option"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/option"
	"github.com/openai/openai-go/v3/responses"
	"google.golang.org/genai"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// providers is a gateway with the example "Several providers" of docs/guides/language-models.md, and a server for each
// provider. The user's API key is key-of-ann.
type providers struct {
	node    *harness.Node
	section string // the text of the guide

	mu       sync.Mutex
	received []string // such as "OpenAI: GET /v1/models"
}

func startProviders(t *testing.T) *providers {
	t.Helper()
	guide := testutil.Must(os.ReadFile(harness.Path("docs/guides/language-models.md")))
	_, section, _ := strings.Cut(string(guide), "## Several providers")
	p := &providers{section: section}

	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(section)[1]
	config := strings.NewReplacer(
		"https://api.openai.com", p.serve(t, "OpenAI", "Authorization"),
		"https://api.anthropic.com", p.serve(t, "Anthropic", "X-Api-Key"),
		"https://generativelanguage.googleapis.com", p.serve(t, "Gemini", "X-Goog-Api-Key"),
	).Replace(example)
	config += fmt.Sprintf(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
api_keys: [{name: ann, hash: "sha256:%x"}]
`, sha256.Sum256([]byte("key-of-ann")))

	p.node = harness.Start(t, config, "JWT_SECRET="+harness.Secret,
		"OPENAI_KEY=key-of-OpenAI", "ANTHROPIC_KEY=key-of-Anthropic", "GEMINI_KEY=key-of-Gemini")
	return p
}

// serve starts a provider, and returns its URL. The provider expects its own key in keyHeader, and no other key.
func (p *providers) serve(t *testing.T, name, keyHeader string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		p.received = append(p.received, name+": "+r.Method+" "+r.URL.Path)
		p.mu.Unlock()

		keys := strings.Count(fmt.Sprint(r.Header, r.URL), "key-of-")
		if keys != 1 || !strings.HasSuffix(r.Header.Get(keyHeader), "key-of-"+name) {
			t.Errorf("%s got %s with %v, want only its own key, in %s", name, r.URL, r.Header, keyHeader)
		}
		respondEmpty(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// respondEmpty sends the least that the SDKs accept. Only Gemini's uploads need more than {}.
func respondEmpty(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	body := `{}`
	switch r.Header.Get("X-Goog-Upload-Command") {
	case "start":
		w.Header().Set("X-Goog-Upload-Url", "http://"+r.Host+r.URL.Path+"?upload_id=1")
	case "upload":
		w.Header().Set("X-Goog-Upload-Status", "active")
	case "upload, finalize":
		w.Header().Set("X-Goog-Upload-Status", "final")
		body = `{"file": {}}`
	}
	_, _ = io.WriteString(w, body)
}

// baseURL returns the base URL that the guide's table gives a provider's SDK.
func (p *providers) baseURL(name string) string {
	row := regexp.MustCompile(`\| ` + name + " \\| `http://localhost:8080(.*?)`")
	return p.node.URL(row.FindStringSubmatch(p.section)[1])
}

// takeReceived returns the requests that the providers have received since the last call.
func (p *providers) takeReceived() []string {
	p.mu.Lock()
	defer p.mu.Unlock()

	received := p.received
	p.received = nil
	return received
}

// expect checks that a call of an SDK has succeeded, and that the providers have received exactly these requests.
func (p *providers) expect(t *testing.T, err error, want ...string) {
	t.Helper()
	if got := p.takeReceived(); err != nil || !slices.Equal(got, want) {
		t.Errorf("got the requests %q and the error %v, want %q", got, err, want)
	}
}

// expectRefusal checks that a call of an SDK has failed without reaching a provider.
func (p *providers) expectRefusal(t *testing.T, call string, err error) {
	t.Helper()
	if got := p.takeReceived(); err == nil || len(got) > 0 {
		t.Errorf("%s: got the requests %q and the error %v, want only an error", call, got, err)
	}
}

// largeFile is larger than the default of max_body_bytes, and than the chunks of 8 MiB in which Gemini's SDK uploads.
func largeFile() io.Reader { return bytes.NewReader(make([]byte, 9<<20)) }

func TestOpenAICallsReachOnlyOpenAI(t *testing.T) {
	t.Parallel()
	p := startProviders(t)
	ctx := t.Context()
	client := openai.NewClient(option.WithBaseURL(p.baseURL("OpenAI")), option.WithAPIKey("key-of-ann"))

	_, err := client.Chat.Completions.New(ctx, openai.ChatCompletionNewParams{})
	p.expect(t, err, "OpenAI: POST /v1/chat/completions")

	_, err = client.Responses.New(ctx, responses.ResponseNewParams{})
	p.expect(t, err, "OpenAI: POST /v1/responses")

	_, err = client.Responses.Get(ctx, "resp_1", responses.ResponseGetParams{})
	p.expect(t, err, "OpenAI: GET /v1/responses/resp_1")

	_, err = client.Responses.Cancel(ctx, "resp_1")
	p.expect(t, err, "OpenAI: POST /v1/responses/resp_1/cancel")

	_, err = client.Embeddings.New(ctx, openai.EmbeddingNewParams{})
	p.expect(t, err, "OpenAI: POST /v1/embeddings")

	_, err = client.Models.List(ctx)
	p.expect(t, err, "OpenAI: GET /v1/models")

	_, err = client.Models.Get(ctx, "m")
	p.expect(t, err, "OpenAI: GET /v1/models/m")

	_, err = client.Files.New(ctx, openai.FileNewParams{File: largeFile()})
	p.expect(t, err, "OpenAI: POST /v1/files")

	_, err = client.Batches.New(ctx, openai.BatchNewParams{})
	p.expectRefusal(t, "a batch", err)
}

func TestAnthropicCallsReachOnlyAnthropic(t *testing.T) {
	t.Parallel()
	p := startProviders(t)
	ctx := t.Context()
	client := anthropic.NewClient(
		anthropicoption.WithBaseURL(p.baseURL("Anthropic")), anthropicoption.WithAPIKey("key-of-ann"))

	_, err := client.Messages.New(ctx, anthropic.MessageNewParams{})
	p.expect(t, err, "Anthropic: POST /v1/messages")

	_, err = client.Messages.CountTokens(ctx, anthropic.MessageCountTokensParams{})
	p.expect(t, err, "Anthropic: POST /v1/messages/count_tokens")

	_, err = client.Messages.Batches.New(ctx, anthropic.MessageBatchNewParams{})
	p.expectRefusal(t, "a batch", err)

	_, err = client.Models.List(ctx, anthropic.ModelListParams{})
	p.expect(t, err, "Anthropic: GET /v1/models")

	_, err = client.Beta.Files.Upload(ctx, anthropic.BetaFileUploadParams{File: largeFile()})
	p.expect(t, err, "Anthropic: POST /v1/files")

	_, err = client.Beta.Skills.List(ctx, anthropic.BetaSkillListParams{})
	p.expectRefusal(t, "the list of skills", err)
}

func TestGeminiCallsReachOnlyGemini(t *testing.T) {
	t.Parallel()
	p := startProviders(t)
	ctx := t.Context()
	connect := func(options genai.HTTPOptions) *genai.Client {
		config := &genai.ClientConfig{APIKey: "key-of-ann", Backend: genai.BackendGeminiAPI, HTTPOptions: options}
		return testutil.Must(genai.NewClient(ctx, config))
	}
	baseURL := p.baseURL("Gemini")
	client := connect(genai.HTTPOptions{BaseURL: baseURL})
	text := genai.Text("Hi")

	_, err := client.Models.GenerateContent(ctx, "m", text, nil)
	p.expect(t, err, "Gemini: POST /v1/models/m:generateContent")

	_, err = client.Models.CountTokens(ctx, "m", text, nil)
	p.expect(t, err, "Gemini: POST /v1/models/m:countTokens")

	_, err = client.Models.EmbedContent(ctx, "m", text, nil)
	p.expect(t, err, "Gemini: POST /v1/models/m:batchEmbedContents")

	_, err = client.Models.List(ctx, nil)
	p.expect(t, err, "Gemini: GET /v1/models")

	// One request starts the upload. The SDK sends the two chunks to the host of the base URL, but without its path.
	const upload = "Gemini: POST /upload/v1/files"
	_, err = client.Files.Upload(ctx, largeFile(), &genai.UploadFileConfig{MIMEType: "text/plain"})
	p.expect(t, err, upload, upload, upload)

	beta := connect(genai.HTTPOptions{BaseURL: baseURL, APIVersion: "v1beta"})
	_, err = beta.Caches.Create(ctx, "m", &genai.CreateCachedContentConfig{Contents: text})
	p.expectRefusal(t, "a cache", err)

	// Unless the scheme is ws, the SDK connects with TLS.
	live := connect(genai.HTTPOptions{BaseURL: strings.Replace(baseURL, "http:", "ws:", 1)})
	session, err := live.Live.Connect(ctx, "m", nil)
	if err == nil {
		defer session.Close()
	}
	p.expectRefusal(t, "a live session", err)
}

// A user who forgets the prefix must get an error, and must not send a prompt to whichever provider has /v1.
func TestCallWithoutPrefixReachesNoProvider(t *testing.T) {
	t.Parallel()
	p := startProviders(t)
	client := anthropic.NewClient(anthropicoption.WithBaseURL(p.node.URL("")), anthropicoption.WithAPIKey("key-of-ann"))

	_, err := client.Messages.CountTokens(t.Context(), anthropic.MessageCountTokensParams{})

	if refusal, ok := errors.AsType[*anthropic.Error](err); !ok || refusal.StatusCode != http.StatusNotFound {
		t.Errorf("got %v, want a 404", err)
	}
	if got := p.takeReceived(); len(got) > 0 {
		t.Errorf("got the requests %q, want none", got)
	}
}
