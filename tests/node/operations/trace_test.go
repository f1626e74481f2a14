package operations

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Neither the gateway nor the upstream records a trace only because a client sets the sampled flag. With
// sample_ratio: 0, the node samples nothing by itself. The test connects from 127.0.0.1, so without X-Forwarded-For, a
// trusted proxy is itself the client. With it, the client is the last address that is not trusted.
func TestUntrustedClientsCannotForceSampling(t *testing.T) {
	t.Parallel()
	const sampled, unsampled = "01", "00"
	const trusting = `trusted_proxies: ["127.0.0.1/32"]`
	tests := []struct {
		name      string
		server    string
		headers   []string
		flags     string
		wantFlags string // at the upstream
	}{
		{name: "a client", flags: sampled, wantFlags: unsampled},
		{name: "a trusted proxy samples", server: trusting, flags: sampled, wantFlags: sampled},
		{name: "a trusted proxy does not sample", server: trusting, flags: unsampled, wantFlags: unsampled},
		{
			name:      "a client behind the proxy",
			server:    trusting,
			headers:   []string{"X-Forwarded-For", "203.0.113.9"},
			flags:     sampled,
			wantFlags: unsampled,
		},
		{
			name:      "a client that claims to be the proxy",
			server:    trusting,
			headers:   []string{"X-Forwarded-For", "127.0.0.1, 203.0.113.9"},
			flags:     sampled,
			wantFlags: unsampled,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, _ := nodetest.Start(t, `
otel: {endpoint: "127.0.0.1:1", sample_ratio: 0}
routes: [{path: "/x", upstream: "${UPSTREAM}"}]
`, test.server)
			const trace = "00-00000000000000000000000000000001-"

			resp := node.Get("/x", append(test.headers, "Traceparent", trace+"b7ad6b7169203331-"+test.flags)...)

			got := strings.Join(nodetest.Received(t, resp).Headers["Traceparent"], "|")
			if !strings.HasPrefix(got, trace) || !strings.HasSuffix(got, "-"+test.wantFlags) {
				t.Errorf("the upstream received %q, want the same trace with the flags %s", got, test.wantFlags)
			}
		})
	}
}
