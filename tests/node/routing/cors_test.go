package routing

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestBrowsersCanReadTheHeadersOfARejection(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
cors: {allow_origins: ["*"]}
routes: [{path: /a, upstream: "${UPSTREAM}", rate_limit: {key_by: ip, rate: 1, per: day}}]
`)
	node.Get("/a") // takes the only token
	resp := node.Get("/a", "Origin", "https://app.example.com")
	if resp.Status != 429 {
		t.Fatalf("got status %d, want 429", resp.Status)
	}

	for _, name := range []string{"RateLimit", "Retry-After", "X-Request-ID"} {
		if resp.Header.Get(name) == "" {
			t.Errorf("the 429 lacks %s", name)
		}
	}

	// Each of these headers and their relatives must be exposed, or a script cannot read it.
	exposed := strings.ToLower(" " + resp.Header.Get("Access-Control-Expose-Headers") + ",")
	for name := range resp.Header {
		name = strings.ToLower(name)
		isNeeded := strings.Contains(name, "ratelimit") || strings.Contains(name, "retry") || name == "x-request-id"
		if isNeeded && !strings.Contains(exposed, " "+name+",") {
			t.Errorf("%s is not among the exposed headers:%s", name, exposed)
		}
	}
}
