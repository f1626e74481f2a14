package routing

import (
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Against DNS rebinding, Ollama and MCP servers can refuse every Host but localhost. The Python SDK of MCP also
// requires a port in it. The fix comes from the table of symptoms in docs/guides/applications.md.
func TestDocumentedFixForServerThatAcceptsOnlyLocalhost(t *testing.T) {
	t.Parallel()
	guide := testutil.Must(os.ReadFile(harness.Path("docs/guides/applications.md")))
	row := regexp.MustCompile("(?m)^\\|.*only `localhost`.*\\| `(.*?)`").FindStringSubmatch(string(guide))
	if row == nil {
		t.Fatal("the guide has no fix for a server that accepts only localhost")
	}

	server := harness.StartUpstream(t)
	_, port, _ := net.SplitHostPort(server.Addr)
	server.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "localhost:"+port {
			w.WriteHeader(http.StatusMisdirectedRequest)
		}
	})
	fix := strings.ReplaceAll(row[1], "PORT", port)
	node, _ := nodetest.Start(t, `routes: [{path: /mcp, upstream: "`+server.URL+`", `+fix+`}]`)

	// An MCP client sends messages, opens an event stream, and ends its session.
	for _, method := range []string{"POST", "GET", "DELETE"} {
		harness.Request(t, method, node.URL("/mcp"), "", "Host", "example.com").CheckStatus(t, method, 200)
	}
}
