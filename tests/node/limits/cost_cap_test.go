package limits

import (
	"net/http"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// What the gateway has measured is billed in full. An absurd number from the upstream costs only the whole quota.
func TestOnlyReportedCostsAreCapped(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: traffic, quota: 100000, per: day, key_by: ip, cost_from: bytes}
      - {name: time, quota: 10, per: day, key_by: ip, cost_from: ms}
      - {name: reported, quota: 100000, per: day, key_by: ip, cost_from: "header:X-Cost"}`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(20 * time.Millisecond)
		w.Header().Set("X-Cost", "1e18")
		_, _ = w.Write(make([]byte, 180_000))
	})

	n.Get("/a")
	nodetest.WaitForLog(t, n, `"path":"/a"`)

	used := func(limit string) int { return nodetest.LimitOf(n, t, limit, "127.0.0.1").Used }
	if traffic, ms, reported := used("traffic"), used("time"), used("reported"); traffic != 180_000 || ms < 20 || reported != 100_000 {
		t.Errorf("%d bytes, %d ms and %d reported tokens are billed; want 180000, at least 20, and 100000", traffic, ms, reported)
	}
}
