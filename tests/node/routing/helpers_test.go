package routing

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// openRoute forwards every path.
const openRoute = `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`

// headerValues has the values of some headers. Repeated headers are joined with "|", and "" is a missing one.
type headerValues = map[string]string

// checkReceived is like [nodetest.CheckHeaders] for the request that the upstream has echoed in resp.
func checkReceived(t *testing.T, resp harness.Response, want headerValues) {
	t.Helper()
	nodetest.CheckHeaders(t, "the upstream", nodetest.Received(t, resp).Headers, want)
}

// numberedLines returns a compressible text of that many bytes.
func numberedLines(size int) string {
	var b strings.Builder
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(&b, "this is line %d\n", i)
	}
	return b.String()[:size]
}
