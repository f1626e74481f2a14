package pipeline

import (
	"io"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestPanicInAStepReturns500(t *testing.T) {
	t.Parallel()
	p, logs := newTestPipeline(t, "routes: []")
	p.builtins = newBuiltinApp(map[string]fiber.Handler{
		"/health": health,
		"/panic":  func(fiber.Ctx) error { panic("inside knowledge") },
	})
	url := serve(t, p)

	expect := func(path string, status int, want string) {
		t.Helper()
		resp, err := testutil.Client.Get(url + path)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()

		body, err := io.ReadAll(resp.Body)
		revealsPanic := strings.Contains(string(body), "knowledge")
		if err != nil || resp.StatusCode != status || !strings.Contains(string(body), want) || revealsPanic {
			t.Errorf("%s: got status %d and %s, %v, want %d with %s", path, resp.StatusCode, body, err, status, want)
		}
	}

	expect("/panic", 500, `"code":"internal"`)
	expect("/health", 200, `"ok"`)
	if logs.Line("inside knowledge", "errors_test.go") == "" {
		t.Errorf("the log has neither the cause nor its position: %s", logs)
	}
}
