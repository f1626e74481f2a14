package routing

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The gateway's own errors use the operator's templates, with the values escaped. The upstream's errors are unchanged.
func TestCustomErrorPages(t *testing.T) {
	t.Parallel()
	page := filepath.Join(t.TempDir(), "down.html")
	if err := os.WriteFile(page, []byte("<style>p {margin: 0}</style>{status} {request_id}"), 0o600); err != nil {
		t.Fatal(err)
	}
	node, upstream := nodetest.Start(t, fmt.Sprintf(`
error_pages: {html_file: %q, json: '{"status": {status}, "message": "{code}: {title}", "id": "{request_id}"}'}
routes: [{path: "/app", upstream: "${UPSTREAM}"}]`, page))
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "own", http.StatusNotFound) })

	const hostileID = `<"{code}`
	get := func(path, accept string) harness.Response {
		return node.Get(path, "Accept", accept, "X-Request-Id", hostileID)
	}
	check404 := func(resp harness.Response, wantType, wantBody string) {
		t.Helper()
		if got := resp.Header.Get("Content-Type"); resp.Status != 404 || got != wantType || resp.Body != wantBody {
			t.Errorf("got %d with %s as %s, want 404 with %s as %s", resp.Status, resp.Body, got, wantBody, wantType)
		}
	}

	check404(get("/other", "text/html"), "text/html; charset=utf-8", "<style>p {margin: 0}</style>404 &lt;&#34;{code}")
	check404(get("/other", "*/*"), "application/json",
		`{"status": 404, "message": "no-route: No route matches this path.", "id": "\u003c\"{code}"}`)
	check404(get("/app", "text/html"), "text/plain; charset=utf-8", "own\n")

	// A reload reads the file again.
	if err := errors.Join(os.WriteFile(page, []byte("edited"), 0o600), node.Gateway.Reload()); err != nil {
		t.Fatal(err)
	}
	check404(get("/other", "text/html"), "text/html; charset=utf-8", "edited")

	// Without a JSON template, programs get the usual problem document.
	nodetest.Reload(t, node, nodetest.ConfigFile(`error_pages: {html: "<p>{code}"}`))
	check404(get("/other", "text/html"), "text/html; charset=utf-8", "<p>no-route")
	node.Get("/other").CheckProblem(t, 404, "no-route")
}
