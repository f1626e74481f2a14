package jsonfields

import (
	"bufio"
	"fmt"
	"net/http"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This file tests which limits are checked before the body is read.

// beginUpload sends the start of a large body for a user, and never its end.
func beginUpload(t *testing.T, node *harness.Node, user string) *bufio.Reader {
	t.Helper()
	headers := []string{asJSON, "Authorization: Bearer " + harness.Token(t, user)}

	head := postHead("/a", "Content-Length: 1000000", headers)
	_, conn := nodetest.Dial(t, node, head+promptOfSize(1_000_000)[:20_000])
	return conn
}

// waitForUploads waits until the limit "own" has admitted that many uploads of ann.
func waitForUploads(t *testing.T, node *harness.Node, count int) {
	t.Helper()
	testutil.Eventually(t, "the uploads have passed the user's limit", func() bool {
		return nodetest.LimitOf(t, node, "own", "ann").Used == count
	})
}

// Otherwise, one user could fill the node's buffers from a few addresses.
func TestLimitsOfAUserBoundTheUploads(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, sections, keys string }{
		{"a rate", "", "rate_limit: {name: own, key_by: user, rate: 2, per: day}"},
		{"a concurrency limit", "", "rate_limit: {name: own, key_by: user, concurrency: 2}"},
		{"the limit of a plan", "plans: {default: {name: own, concurrency: 2}}", ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, test.sections+`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    require: {json: {model: small}}
    `+test.keys, "read_timeout_ms: unlimited")

			beginUpload(t, node, "ann")
			beginUpload(t, node, "ann")
			waitForUploads(t, node, 2)

			expectResponse(t, beginUpload(t, node, "ann"), http.StatusTooManyRequests)
			post(t, node, "/a", promptOfSize(100_000), as(t, "bob")...).CheckStatus(t, "another user's upload", 200)
		})
	}
}

// Otherwise, a user whom a later limit rejects could shut out all others by slow uploads.
func TestUploadHoldsNothingThatAllCallersShare(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    require: {json: {model: small}}
    rate_limit:
      - {key_by: global, concurrency: 1}
      - {key_by: global, rate: 1, per: day}
      - {key_by: host, concurrency: 1}
      - {name: own, key_by: user, concurrency: 2}
`, "read_timeout_ms: unlimited")

	beginUpload(t, node, "ann")
	waitForUploads(t, node, 1)

	post(t, node, "/a", forSmall, as(t, "bob")...).CheckStatus(t, "the request of another user", 200)
}

// The small request arrives during the upload. If it took the model's permit first, each would wait for the other.
func TestSmallAndLargeBodiesTakePermitsInOneOrder(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit:
      - {key_by: [user, "json:model"], concurrency: 1, wait_ms: 600000}
      - {name: own, key_by: user, concurrency: 1, wait_ms: 600000}
`, "read_timeout_ms: unlimited")
	headers := []string{asJSON, "Authorization: Bearer " + harness.Token(t, "ann")}
	large := promptOfSize(20_000)

	upload, largeResponse := nodetest.Dial(t, node, postHead("/a", "Content-Length: 20000", headers)+large[:10_000])
	waitForUploads(t, node, 1)

	small := postHead("/a", fmt.Sprint("Content-Length: ", len(forSmall)), headers) + forSmall
	_, smallResponse := nodetest.Dial(t, node, small)
	testutil.Eventually(t, "the small request is queued", func() bool {
		return node.Metrics().Sum("gateway_limiter_waiting_requests") == 1
	})

	fmt.Fprint(upload, large[10_000:])
	expectResponse(t, largeResponse, http.StatusOK)
	expectResponse(t, smallResponse, http.StatusOK)
}

func TestLargeBodyIsChargedOnceAndRefundedIfALaterLimitRejectsIt(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit:
      - {name: address, key_by: ip, rate: 10, per: day}
      - {name: user, key_by: user, rate: 10, per: day}
      - {name: bill, key_by: user, quota: 10, per: month}
      - {key_by: "json:model", rate: 1, per: day}
`)
	body := promptOfSize(100_000)

	expectSteps(t, node, "/a", []step{{body, 200}, {body, 429}, {body + "}", 400}}, as(t, "ann")...)

	expectUsed(t, node, "address", "127.0.0.1", 3)
	expectUsed(t, node, "user", "ann", 1)
	expectUsed(t, node, "bill", "ann", 1)
}

// If the base price were reserved before the body, parallel calls could spend many times the quota.
func TestPriceListWithCostFromReservesTheHighestPrice(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
x-credits: &credits {name: credits, key_by: ip, rate: 200, per: day, cost_from: "header:X-Cost"}
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    rate_limit: [*credits, {<<: *credits, cost: 150, if_json: {method: export}}]
`)
	release := make(chan struct{})
	upstream.Handle(func(http.ResponseWriter, *http.Request) { <-release })

	var first sync.WaitGroup
	defer first.Wait()
	defer close(release)
	first.Go(func() { post(t, node, "/a", `{"method": "export"}`).CheckStatus(t, "the first export", 200) })
	testutil.Eventually(t, "the first export is in progress", func() bool { return upstream.Count() == 1 })

	post(t, node, "/a", `{"method": "export"}`).CheckStatus(t, "150 of the remaining 50", 429)
}
