package pipeline

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/builtin"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestPanicInAStepReturns500(t *testing.T) {
	t.Parallel()
	pipeline, logs := newTestPipeline(t, "routes: []")
	broken := builtin.Options{Now: time.Now, IsDraining: func() bool { panic("inside knowledge") }}
	pipeline.builtins = builtin.New(broken, []string{"/health", "/ready"})
	url := serve(t, pipeline)

	expectResponse := func(path string, wantStatus int, wantInBody string) {
		t.Helper()
		resp := testutil.Must(testutil.Client.Get(url + path))
		defer resp.Body.Close()
		body := string(testutil.Must(io.ReadAll(resp.Body)))

		if resp.StatusCode != wantStatus || !strings.Contains(body, wantInBody) {
			t.Errorf("%s: got status %d and %s, want %d with %s", path, resp.StatusCode, body, wantStatus, wantInBody)
		}
		if strings.Contains(body, "knowledge") {
			t.Errorf("%s reveals the cause of the panic: %s", path, body)
		}
	}

	expectResponse("/ready", 500, `"code":"internal"`)
	expectResponse("/health", 200, `"ok"`) // the node still works

	if logs.Line("inside knowledge", "panic_test.go") == "" {
		t.Errorf("the log has neither the cause nor its position: %s", logs)
	}
}
