package operations

import (
	"fmt"
	"io"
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
	nodetest.WaitForLog(t, node, `"level":"warn"`, shopName, `"share":"requests"`, "bulkhead is full")

	var refusals []struct{ Cause, Culprit string }
	node.AdminRequest("GET", "/refusals", "").JSON(t, &refusals)
	if len(refusals) != 1 || !strings.HasSuffix(refusals[0].Cause, cause) || refusals[0].Culprit != shopName {
		t.Errorf("got the refusals %+v, want one that names the shop", refusals)
	}

	expectOnlyProblem(t, node, fmt.Sprintf("upstream %s (route shop) has used up its share of a node", shopName))

	if got := node.Metrics().Sum("gateway_inflight_rejected_total"); got != 1 {
		t.Errorf("the metric has %g rejected requests, want 1", got)
	}

	// The problem ends 10 s after the last rejection.
	clock.Advance(11 * time.Second)
	nodetest.WaitForLog(t, node, shopName, "bulkhead has room again")
	if problems, _ := statusOf(t, node); problems != "" {
		t.Errorf("after 11 s without a rejection, got the problems %q", problems)
	}
}

// The upstream is healthy and still serves its pages, so the advice for one that hangs would mislead.
func TestOperatorSeesThatStreamsHaveUsedUpTheirShare(t *testing.T) {
	t.Parallel()
	node, shop := nodetest.Start(t, `
routes:
  - {name: blog, path: /blog, upstream: "http://127.0.0.1:1"}
  - {name: shop, path: /shop, upstream: "${UPSTREAM}"}
`, "max_in_flight: 8", "max_in_flight_per_client: 8")
	shop.Handle(nodetest.BeginResponse)

	for range 7 { // seven eighths of max_in_flight
		_, responses := nodetest.Dial(t, node, "GET /shop?events HTTP/1.1\r\nHost: a\r\n\r\n")
		testutil.Must(http.ReadResponse(responses, nil))
	}
	node.Get("/shop?events").CheckProblem(t, http.StatusServiceUnavailable, "overloaded")

	nodetest.WaitForLog(t, node, "bulkhead is full", `"share":"streams"`)
	expectOnlyProblem(t, node, "the streams of upstream "+shop.Addr+" (route shop) have used up their share of a node")
	if got := node.Metrics().Sum("gateway_inflight_rejected_total"); got != 1 {
		t.Errorf("the metric has %g rejected requests, want 1", got)
	}
}

// Strangers can fill the queue or the buffers for an upstream that is idle. If the status blamed that upstream, the
// operator would look for a hang that does not exist.
func TestOperatorSeesThatTheQueueOrTheBuffersAreFull(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		setting string // of the shop's route
		rest    string // of each request, after its first header lines

		wantShare   string
		wantCause   string
		wantProblem string
	}{
		{
			name:    "requests wait for a limit",
			setting: `rate_limit: {key_by: global, rate: 1, per: second, burst: 1, wait_ms: 60000}`,
			rest:    "\r\n",

			wantShare:   "queue",
			wantCause:   "the queue for upstream %s is full",
			wantProblem: "the queue for upstream %s (route shop) is full on a node",
		},
		{
			name:    "uploads lack their last byte",
			setting: `buffer_requests: true`,
			rest:    "Content-Length: 100000\r\n\r\n" + strings.Repeat("x", 99_999),

			wantShare:   "buffers",
			wantCause:   "the buffers for upstream %s are full",
			wantProblem: "the buffers for upstream %s (route shop) are full on a node",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, shop := nodetest.Start(t, `
routes:
  - {name: blog, path: /blog, upstream: "http://127.0.0.1:1"}
  - name: shop
    path: /shop
    upstream: "${UPSTREAM}"
    `+test.setting,
				"max_in_flight: 40", "max_buffered_bytes: 1600000", "trusted_proxies: [127.0.0.1]")

			// These are more than the 20 that can wait and the 16 that can be buffered, but far fewer than 40.
			for client := range 25 {
				start := fmt.Sprintf("PUT /shop HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 10.0.0.%d\r\n", client)
				conn, _ := nodetest.Dial(t, node, start)
				_, _ = io.WriteString(conn, test.rest) // fails if the request is refused meanwhile
			}

			nodetest.WaitForLog(t, node, `"route":"shop"`, fmt.Sprintf(test.wantCause, shop.Addr))
			nodetest.WaitForLog(t, node, "bulkhead is full", `"share":"`+test.wantShare+`"`)
			expectOnlyProblem(t, node, fmt.Sprintf(test.wantProblem, shop.Addr))
		})
	}
}

// expectOnlyProblem checks that the status has one problem, and how it begins.
func expectOnlyProblem(t *testing.T, node *harness.Node, want string) {
	t.Helper()
	problems, _ := statusOf(t, node)
	if !strings.HasPrefix(problems, want) || strings.Count(problems, "\n") != 1 {
		t.Errorf("got the problems %q, want only %q", problems, want)
	}
}
