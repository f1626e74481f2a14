package routing

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestCustomErrorPages(t *testing.T) {
	t.Parallel()
	page := filepath.Join(t.TempDir(), "down.html")
	if err := os.WriteFile(page, []byte("<style>p {margin: 0}</style>{status} {request_id}"), 0o600); err != nil {
		t.Fatal(err)
	}
	n, upstream := nodetest.Start(t, fmt.Sprintf(`
error_pages: {html_file: %q, json: '{"status": {status}, "message": "{code}: {title}", "id": "{request_id}"}'}
routes: [{path: "/app", upstream: "${UPSTREAM}"}]`, page))
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "own", http.StatusNotFound) })
	f := func(path, accept, wantType, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path, accept, want), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).Get(path, "Accept", accept, "X-Request-Id", `<"{code}`)
			if got := resp.Header.Get("Content-Type"); resp.Status != 404 || got != wantType || resp.Body != want {
				t.Errorf("%s as %s: got %d with %s as %s, want %s", path, accept, resp.Status, resp.Body, got, want)
			}
		})
	}
	f("/other", "text/html", "text/html; charset=utf-8", "<style>p {margin: 0}</style>404 &lt;&#34;{code}")
	f("/other", "*/*", "application/json",
		`{"status": 404, "message": "no-route: No route matches this path.", "id": "\u003c\"{code}"}`)
	f("/app", "text/html", "text/plain; charset=utf-8", "own\n")

	if err := errors.Join(os.WriteFile(page, []byte("edited"), 0o600), n.Gateway.Reload()); err != nil {
		t.Fatal(err)
	}
	f("/other", "text/html", "text/html; charset=utf-8", "edited")

	nodetest.Reload(t, n, nodetest.ConfigFile(`error_pages: {html: "<p>{code}"}`))
	f("/other", "text/html", "text/html; charset=utf-8", "<p>no-route")
	n.Get("/other").CheckProblem(t, 404, "no-route")
}
