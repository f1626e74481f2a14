package integration

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestZeroAdmitsNothingWithAndWithoutRedis(t *testing.T) {
	t.Parallel()
	for _, number := range []string{"rps: 100", "quota: 50, per: month", "concurrency: 5"} {
		t.Run(number, func(t *testing.T) {
			t.Parallel()
			redis := harness.StartRedis(t)
			nodes := harness.StartCluster(t, 2, proxiedConfig(redis.Addr, `
plans: {default: [], pro: []}
routes:
  - path: /a
    upstream: "`+harness.StartUpstream(t).URL+`"
    auth_required: true
    rate_limit: {name: calls, key_by: user, by_plan: {default: 0}, on_redis_down: open, `+number+`}`))
			harness.WaitForRedis(t, nodes...)
			administer(t, nodes[0], "POST /overrides", `{"limit": "calls", "key": "bob", "number": 0, "for_s": 3600}`)

			expectServedOutOf30(t, nodes, "ann", "default", 0)
			expectServedOutOf30(t, nodes, "bob", "pro", 0)

			redis.Stop()
			expectServedOutOf30(t, nodes, "cid", "pro", 30)
			expectServedOutOf30(t, nodes, "ann", "default", 0)
			expectServedOutOf30(t, nodes, "bob", "pro", 0)
		})
	}
}

// The rejection makes no call to Redis, but the other nodes must not go on showing the caller's former quota.
func TestQuotaOfZeroIsShownOnAllNodes(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: user, quota: 50, per: month, by_plan: {default: 0}}"
	nodes := harness.StartCluster(t, 2, limitConfig(harness.StartRedis(t).Addr, limit))
	harness.WaitForRedis(t, nodes...)
	sendRequests(t, nodes[0], 2, "ann", "pro")

	// bob has never used anything.
	for _, user := range []string{"ann", "bob"} {
		getAs(t, nodes[0], user, "default").CheckProblem(t, 429, "quota-exceeded")
		testutil.Eventually(t, "the other node shows 0 for "+user, func() bool {
			return strings.Contains(administer(t, nodes[1], "GET /limits/calls?key="+user, ""), `"capacity": 0,`)
		})
	}

	expectUsage(t, nodes[1], "ann 2")
	export := administer(t, nodes[1], "GET /limits/calls/usage", "")
	expectContains(t, "the export", export, `"quota":0`)
	expectContains(t, "the export", export, `"number":0`)
}
