package routing

import (
	"io"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The routes follow "If the upstream does its own CORS" in docs/guides/headers-and-cors.md. A preflight has no token,
// so it needs another route than the protected one.
func TestUpstreamDoesItsOwnCORS(t *testing.T) {
	t.Parallel()
	const origin = "https://app.example.com"
	preflight := func(t *testing.T, node *harness.Node) harness.Response {
		return harness.Request(t, "OPTIONS", node.URL("/api/a"), "",
			"Origin", origin, "Access-Control-Request-Method", "PUT")
	}
	f := func(name, routes, wantBody string) {
		t.Run(name, func(t *testing.T) {
			node, upstream := nodetest.Start(t, routes)
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Access-Control-Allow-Origin", origin)
				_, _ = io.WriteString(w, "body")
			})

			resp := preflight(t, node)

			if resp.Status != 200 || resp.Body != wantBody {
				t.Errorf("the preflight got %d and %q, want 200 and %q", resp.Status, resp.Body, wantBody)
			}
			nodetest.CheckHeaders(t, "the preflight", resp.Header, headerValues{"Access-Control-Allow-Origin": origin})
			node.Get("/api/a", "Origin", origin).CheckStatus(t, "a GET without a token", 401)
		})
	}

	f("a route for OPTIONS", `
routes:
  - {path: "/api/*", upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true}
  - {path: "/api/*", upstream: "${UPSTREAM}", methods: [OPTIONS]}
`, "body")

	f("a route for OPTIONS and a broader one", `
routes:
  - {path: "/api/*", upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true}
  - {path: "/api/*", upstream: "${UPSTREAM}", methods: [OPTIONS]}
  - {path: "/*", upstream: "${UPSTREAM}"}
`, "body")

	// Anybody can send a preflight, so a route that is not written for it returns only the CORS headers.
	f("only a broader route, which drops the body", `
routes:
  - {path: "/api/*", upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true}
  - {path: "/*", upstream: "${UPSTREAM}"}
`, "")

	t.Run("without another route, the log has advice", func(t *testing.T) {
		node, _ := nodetest.Start(t, `routes: [{path: "/api/*", upstream: "${UPSTREAM}", auth_required: true}]`)

		preflight(t, node)

		line := nodetest.WaitForLog(t, node, `"status":401`)
		if node.Log.Line("methods: [OPTIONS]") == "" {
			t.Errorf("got no advice in %s", line)
		}
	})
}
