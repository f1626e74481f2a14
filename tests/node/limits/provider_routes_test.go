package limits

import (
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startProviderRoutes runs the routes under a heading of the guide on language models, with mock providers.
func startProviderRoutes(t *testing.T, heading string) *harness.Node {
	t.Helper()
	guide := string(testutil.Must(os.ReadFile(harness.Path("docs/guides/language-models.md"))))
	routes := regexp.MustCompile("(?s)# " + heading + ".*?\n(routes:.*?)```").FindStringSubmatch(guide)[1]

	providerURL := regexp.MustCompile(`(\$\{\w+:-)?https://[\w.]+}?`)
	routes = providerURL.ReplaceAllStringFunc(routes, func(string) string { return harness.StartUpstream(t).URL })
	routes = regexp.MustCompile(`\$\{\w+_KEY}`).ReplaceAllString(routes, "key-of-provider")

	node, _ := nodetest.Start(t, routes)
	return node
}

// A client secret works without the gateway, and WebSockets and batches do not report their usage in a response.
func TestGuideAdmitsOnlyCallsThatAreMetered(t *testing.T) {
	t.Parallel()
	tests := []struct {
		heading  string
		admitted []string
		refused  []string
	}{
		{
			heading: "LLM gateway",
			admitted: []string{
				"POST /v1/chat/completions",
				"POST /v1/responses",
				"GET /v1/responses/resp_1",
				"POST /v1/responses/resp_1/cancel",
				"POST /v1/embeddings",
			},
			refused: []string{
				"POST /v1/realtime/client_secrets",
				"POST /v1/batches",
				"GET /v1/responses", // the handshake of a WebSocket
				"GET /v1/realtime",
			},
		},
		{
			heading: "Several providers",
			admitted: []string{
				"POST /openai/v1/responses",
				"GET /openai/v1/responses/resp_1",
				"POST /openai/v1/responses/resp_1/cancel",
				"GET /openai/v1/models",
				"POST /anthropic/v1/messages?beta=true",
				"GET /anthropic/v1/models",
				"POST /gemini/v1/interactions",
				"GET /gemini/v1beta/interactions/v1_a",
				"POST /gemini/v1beta/interactions/v1_a/cancel",
				"POST /gemini/v1/models/gemini-3.5-flash:generateContent",
				"POST /gemini/v1beta/models/gemini-3.5-flash:streamGenerateContent?alt=sse",
				"POST /gemini/upload/v1/files",
				"POST /upload/v1/files?upload_id=1",
			},
			refused: []string{
				"POST /openai/v1/realtime/client_secrets",
				"POST /openai/v1/realtime/translations/client_secrets",
				"POST /openai/v1/realtime/calls",
				"POST /openai/v1/live/sessions",
				"POST /openai/v1/batches",
				"GET /openai/v1/responses",
				"GET /openai/v1/responses/",
				"GET /openai/v1/responses/.",
				"GET /openai/v1/models/..%2Frealtime",
				"GET /openai/v1/files",
				"POST /anthropic/v1/messages/batches",
				"POST /anthropic/v1/sessions",
				"POST /gemini/v1alpha/auth_tokens",
				"POST /gemini/v1beta/cachedContents",
				"POST /gemini/v1/models/gemini-3.5-flash:batchGenerateContent",
				"POST /gemini/v1/models/gemini-embedding-2:asyncBatchEmbedContent",
				"GET /gemini/ws/google.ai.generativelanguage.v1.GenerativeService.BidiGenerateContent",
			},
		},
	}
	for _, test := range tests {
		t.Run(test.heading, func(t *testing.T) {
			t.Parallel()
			node := startProviderRoutes(t, test.heading)
			send := func(request string) int {
				method, path, _ := strings.Cut(request, " ")
				return harness.Request(t, method, node.URL(path), "", bearer(t, claims{"sub": "ann"})...).Status
			}

			for _, request := range test.admitted {
				if got := send(request); got != http.StatusOK {
					t.Errorf("%s: got %d, want 200", request, got)
				}
			}
			for _, request := range test.refused {
				if got := send(request); got < http.StatusBadRequest {
					t.Errorf("%s: got %d, want a refusal", request, got)
				}
			}
		})
	}
}
