package operations

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Neither the gateway nor the upstream records a trace only because a client sets the sampled flag.
func TestUntrustedClientsCannotForceSampling(t *testing.T) {
	t.Parallel()
	f := func(server, flags, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(server, flags, headers), func(t *testing.T) {
			t.Helper()
			n, _ := nodetest.Start(t, `
otel: {endpoint: "127.0.0.1:1", sample_ratio: 0}
routes: [{path: "/x", upstream: "${UPSTREAM}"}]
`, server)
			const id = "00-00000000000000000000000000000001-"
			got := strings.Join(nodetest.Received(t, n.Get("/x", append(headers, "Traceparent", id+"b7ad6b7169203331-"+flags)...)).Headers["Traceparent"], "|")
			if !strings.HasPrefix(got, id) || !strings.HasSuffix(got, "-"+want) {
				t.Errorf("%s %v: the upstream received %q, want flags %s", server, headers, got, want)
			}
		})
	}
	const trusting = `trusted_proxies: ["127.0.0.1/32"]`
	f("", "01", "00")
	f(trusting, "01", "01")
	f(trusting, "00", "00")
	f(trusting, "01", "00", "X-Forwarded-For", "203.0.113.9")
	f(trusting, "01", "00", "X-Forwarded-For", "127.0.0.1, 203.0.113.9")
}
