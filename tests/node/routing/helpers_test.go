package routing

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// openRoute forwards every path.
const openRoute = `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`

// checkStatus reports an error if the response to the described request has another status.
func checkStatus(t *testing.T, request string, resp harness.Response, want int) {
	t.Helper()
	if resp.Status != want {
		t.Errorf("%s: got status %d and %.100q, want %d", request, resp.Status, resp.Body, want)
	}
}

// headerValues has the values of some headers. Repeated headers are joined with "|", and "" is a missing one.
type headerValues = map[string]string

// checkHeaders compares the headers that want names, and ignores all others.
func checkHeaders(t *testing.T, what string, headers http.Header, want headerValues) {
	t.Helper()
	for name, wantValue := range want {
		values := headers.Values(name)
		if strings.Join(values, "|") != wantValue || (wantValue == "" && len(values) > 0) {
			t.Errorf("%s: got %s: %q, want %q", what, name, values, wantValue)
		}
	}
}

// checkReceived is like checkHeaders for the request that the upstream has echoed in resp.
func checkReceived(t *testing.T, resp harness.Response, want headerValues) {
	t.Helper()
	checkHeaders(t, "the upstream", nodetest.Received(t, resp).Headers, want)
}

// numberedLines returns a compressible text of that many bytes.
func numberedLines(size int) string {
	var b strings.Builder
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(&b, "this is line %d\n", i)
	}
	return b.String()[:size]
}
