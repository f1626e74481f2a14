package integration

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node that crashes may not have sent its last invalidations. So its peers must revalidate what they have stored,
// although it would stay fresh for an hour.
func TestCrashOfAMemberMarksResponsesAsStale(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("waits for the failure detection")
	}

	nodes := harness.StartProcesses(t, 2, harness.Config{
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
routes:
  - path: "/*"
    upstream: ${UPSTREAM}
    cache: {ttl_s: 3600}
`,
	})

	isHit := func() bool { return strings.Contains(nodes[0].Get("/a").Header.Get("Cache-Status"), "hit") }
	testutil.Eventually(t, "the response is stored", isHit)

	nodes[1].Kill()
	testutil.Eventually(t, "the response is revalidated", func() bool { return !isHit() })
}
