package limits

import (
	"net/http"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// With the routes of the guide, a 401 names the scope, and points to a document that describes the resource (RFC 9728).
func TestMCPClientFindsItsLogin(t *testing.T) {
	t.Parallel()
	node := startRecipe(t, "docs/guides/language-models.md", "MCP servers", "")
	const metadataPath = "/.well-known/oauth-protected-resource"
	const want = `Bearer realm="api-gateway", scope="mcp:tools", ` +
		`resource_metadata="https://example.com` + metadataPath + `/mcp"`

	for _, path := range []string{"/mcp", "/mcp/"} {
		if got := node.Get(path).Header.Get("WWW-Authenticate"); got != want {
			t.Errorf("%s: got the challenge %s, want %s", path, got, want)
		}

		var document struct {
			Resource string   `json:"resource"`
			Scopes   []string `json:"scopes_supported"`
		}
		node.Get(metadataPath+path).JSON(t, &document)
		if document.Resource != "https://example.com/mcp" || !slices.Equal(document.Scopes, []string{"mcp:tools"}) {
			t.Errorf("%s: got the metadata %+v, want the guide's resource and scope", path, document)
		}
	}
}

// A server that is mounted at /mcp/ redirects to a URL with the Host that it has received, which clients cannot reach.
func TestMCPClientFollowsTheRedirectToATrailingSlash(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "https"} { // the server takes it from X-Forwarded-Proto
		t.Run(scheme, func(t *testing.T) {
			upstream := harness.StartUpstream(t)
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/mcp/" {
					http.Redirect(w, r, scheme+"://"+r.Host+"/mcp/", http.StatusTemporaryRedirect)
				}
			})
			node := startRecipeWith(t, upstream, "docs/guides/language-models.md", "MCP servers", "")
			token := nodetest.TokenWith(t, map[string]any{"scope": "mcp:tools"})
			ping := func(path string) harness.Response {
				const body = `{"jsonrpc": "2.0", "id": 1, "method": "ping"}`
				return harness.Request(t, http.MethodPost, node.URL(path), body,
					"Authorization", token, "Content-Type", "application/json")
			}

			redirect := ping("/mcp")
			redirect.CheckStatus(t, "the first request", http.StatusTemporaryRedirect)
			nodetest.CheckHeaders(t, "the redirect", redirect.Header, map[string]string{"Location": "/mcp/"})

			ping("/mcp/").CheckStatus(t, "the redirected request", http.StatusOK)
		})
	}
}
