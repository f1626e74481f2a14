package limits

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// Without a unit, a client takes every number for requests. It also compares names without regard to case.
func TestRateLimitPolicyFollowsDraft12(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, rateLimit, want string }{
		{
			name:      "requests are the default unit",
			rateLimit: `{name: calls, rate: 100, per: hour}`,
			want:      `"calls";q=100;w=3600`,
		},
		{
			name:      "a rate of bytes",
			rateLimit: `{name: traffic, rate: 5000, per: hour, cost_from: bytes}`,
			want:      `"traffic";q=5000;w=3600;qu="content-bytes"`,
		},
		{
			name:      "a quota of bytes",
			rateLimit: `{name: traffic, quota: 5000, per: month, cost_from: bytes}`,
			want:      `"traffic";q=5000;qu="content-bytes"`,
		},
		{
			name:      "concurrency",
			rateLimit: `{name: parallel, concurrency: 4}`,
			want:      `"parallel";q=4;qu="concurrent-requests"`,
		},
		{
			name:      "the draft has no unit for milliseconds",
			rateLimit: `{name: time, rate: 5000, per: hour, cost_from: ms}`,
			want:      `"time";q=5000;w=3600`,
		},
		{
			name:      "of two names that differ only in case, the tighter limit is listed",
			rateLimit: `[{name: calls, rate: 100, per: hour}, {name: Calls, rate: 10, per: minute}]`,
			want:      `"Calls";q=10;w=60`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit: `+test.rateLimit)

			if got := node.Get("/a").Header.Get("RateLimit-Policy"); got != test.want {
				t.Errorf("%s: got RateLimit-Policy: %s, want %s", test.rateLimit, got, test.want)
			}
		})
	}
}
