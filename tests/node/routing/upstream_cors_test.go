package routing

import (
	"io"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The routes follow "If the upstream does its own CORS" in docs/guides/headers-and-cors.md.
func TestUpstreamDoesItsOwnCORS(t *testing.T) {
	t.Parallel()
	const (
		origin    = "https://app.example.com"
		protected = `{path: "/api/*", upstream: "${UPSTREAM}", methods: [GET, PUT], auth_required: true}`
		options   = `{path: "/api/*", upstream: "${UPSTREAM}", methods: [OPTIONS]}`
		broader   = `{path: "/*", upstream: "${UPSTREAM}"}`
	)
	preflight := func(n *harness.Node) harness.Response {
		return harness.Request(t, "OPTIONS", n.URL("/api/a"), "", "Origin", origin, "Access-Control-Request-Method", "PUT")
	}

	for others, wantBody := range map[string]string{options: "body", options + "," + broader: "body", broader: ""} {
		n, upstream := nodetest.Start(t, "routes: ["+protected+","+others+"]")
		upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Access-Control-Allow-Origin", origin)
			_, _ = io.WriteString(w, "body")
		})

		resp := preflight(n)
		if resp.Status != 200 || resp.Header.Get("Access-Control-Allow-Origin") != origin || resp.Body != wantBody {
			t.Errorf("%s: got %+v, want the upstream's CORS header and the body %q", others, resp, wantBody)
		}
		if got := n.Get("/api/a", "Origin", origin).Status; got != 401 {
			t.Errorf("%s: got status %d without a token, want 401", others, got)
		}
	}

	n, _ := nodetest.Start(t, `routes: [{path: "/api/*", upstream: "${UPSTREAM}", auth_required: true}]`)
	preflight(n)
	line := nodetest.WaitForLog(t, n, `"status":401`)
	if n.Log.Line("methods: [OPTIONS]") == "" {
		t.Errorf("got no advice in %s", line)
	}
}
