package operations

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A bulkhead keeps one slow upstream from taking all of max_in_flight. The log, the refusals and the cluster page must
// name that upstream. The rule itself is tested in tests/node/virtual/bulkhead_test.go.
func TestOperatorSeesWhichUpstreamHasUsedUpItsShare(t *testing.T) {
	t.Parallel()
	shop := harness.StartUpstream(t)
	shopBackup := harness.StartUpstream(t)
	blog := harness.StartUpstream(t)
	config := nodetest.ConfigFile(`
routes:
  - {name: shop, path: /shop, upstreams: [{url: "${SHOP}"}, {url: "${BACKUP}", backup: true}]}
  - {name: blog, path: /blog, upstream: "${BLOG}"}
`, "max_in_flight: 8", "max_in_flight_per_client: 8")
	clock := testutil.NewClock(time.Now())
	node := harness.StartWithClock(t, config, clock.Now, "SHOP="+shop.URL, "BACKUP="+shopBackup.URL, "BLOG="+blog.URL)
	// The backends of a route count as one upstream, which is named by their sorted addresses.
	shopName := min(shop.Addr, shopBackup.Addr) + "+" + max(shop.Addr, shopBackup.Addr)

	// One upstream may have seven eighths of max_in_flight. So the shop's eighth request is refused, but the blog's
	// is served.
	for range 7 {
		defer nodetest.HoldRequest(t, node, shop, "/shop")()
	}
	node.Get("/shop").CheckProblem(t, http.StatusServiceUnavailable, "overloaded")
	if got := node.Get("/blog").Status; got != http.StatusOK {
		t.Errorf("the blog has status %d, want 200", got)
	}

	cause := fmt.Sprintf("upstream %s has used up its share of the node; server.max_in_flight is 8", shopName)
	nodetest.WaitForLog(t, node, `"route":"shop"`, cause)
	nodetest.WaitForLog(t, node, `"level":"warn"`, shopName, "upstream has used up its share of the node")

	var refusals []struct{ Cause, Culprit string }
	node.AdminRequest("GET", "/refusals", "").JSON(t, &refusals)
	if len(refusals) != 1 || !strings.HasSuffix(refusals[0].Cause, cause) || refusals[0].Culprit != shopName {
		t.Errorf("got the refusals %+v, want one that names the shop", refusals)
	}

	problems, _ := statusOf(t, node)
	want := fmt.Sprintf("upstream %s (route shop) has used up its share of a node", shopName)
	if !strings.HasPrefix(problems, want) || strings.Count(problems, "\n") != 1 {
		t.Errorf("got the problems %q, want only %q", problems, want)
	}

	if got := node.Metrics().Sum("gateway_inflight_rejected_total"); got != 1 {
		t.Errorf("the metric has %g rejected requests, want 1", got)
	}

	// The problem ends 10 s after the last rejection.
	clock.Advance(11 * time.Second)
	nodetest.WaitForLog(t, node, shopName, "upstream no longer causes refusals")
	if problems, _ := statusOf(t, node); problems != "" {
		t.Errorf("after 11 s without a rejection, got the problems %q", problems)
	}
}
