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
	node, upstream := nodetest.Start(t, `routes:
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

	node.Get("/a")
	nodetest.WaitForLog(t, node, `"path":"/a"`) // the costs are settled by then

	used := func(limit string) int { return nodetest.LimitOf(t, node, limit, "127.0.0.1").Used }
	if got := used("traffic"); got != 180_000 {
		t.Errorf("%d bytes are billed, want all 180000", got)
	}
	// The upstream's sleep alone is twice this quota. A busy machine adds any amount.
	if got := used("time"); got < 20 {
		t.Errorf("%d ms are billed, want at least 20", got)
	}
	if got := used("reported"); got != 100_000 {
		t.Errorf("%d reported tokens are billed, want the quota of 100000", got)
	}
}
