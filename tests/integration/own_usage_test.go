package integration

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// ownUsageConfig has two quotas: a request for /a uses one of the "calls" and two "credits". At /usage, callers can
// look up both for free.
func ownUsageConfig(redisAddr string) harness.Config {
	return proxiedConfig(redisAddr, `
plans:
  default: {name: credits, key_by: user, quota: unlimited, per: day, cost: 2}
routes:
  - path: /a
    respond: {}
    auth_optional: true
    rate_limit: {name: calls, key_by: user, quota: 1000000, per: month}
  - path: /usage
    auth_required: true
    plans: off
    respond: {usage: [calls, credits]}
`)
}

// getOwnUsage requests /usage as a user.
func getOwnUsage(t *testing.T, node *harness.Node, user string) harness.Response {
	t.Helper()
	return node.Get("/usage", "Authorization", "Bearer "+harness.Token(t, user))
}

// expectOwnUsage checks that /usage shows a user the calls and the credits for a number of requests.
func expectOwnUsage(t *testing.T, node *harness.Node, user string, requests int) {
	t.Helper()
	var usage struct{ Quotas []struct{ Used int } }
	resp := getOwnUsage(t, node, user)
	resp.JSON(t, &usage)

	if len(usage.Quotas) != 2 || usage.Quotas[0].Used != requests || usage.Quotas[1].Used != 2*requests {
		t.Fatalf("%s: got %s, want %d calls and twice as many credits", user, resp.Body, requests)
	}
}

// Right after a request, /usage shows it on any node. The numbers of rounds and requests are arbitrary.
func TestOwnUsageIsTheBillOnEveryNode(t *testing.T) {
	t.Parallel()
	run := func(t *testing.T, config harness.Config) {
		t.Helper()
		nodes := harness.StartCluster(t, 3, config)
		harness.WaitForRedis(t, nodes...)

		// ann sends three requests at a time to the first two nodes in turn. The third node never serves her.
		for round := 1; round <= 50; round++ {
			serving := nodes[round%2]
			sendRequests(t, serving, 3, "ann", noPlan)

			expectOwnUsage(t, serving, "ann", 3*round)
			expectOwnUsage(t, nodes[2], "ann", 3*round)
			expectOwnUsage(t, nodes[2], fmt.Sprint("idle", round), 0) // a new user, who only looks
		}

		// The bill agrees. Looking is free, so the idle users are not on it.
		if got := listUsage(t, nodes[2], "top=all").String(); got != "ann 150" { // 50 rounds of 3
			t.Errorf("billed %s, want ann 150", got)
		}
	}

	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		run(t, ownUsageConfig(harness.StartRedis(t).Addr))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := ownUsageConfig(startRedisCluster(t).servers[0].Addr)
		config.RedisMore = inRedisCluster
		run(t, config)
	})
}

func TestOwnUsageIsUnavailableWithoutRedis(t *testing.T) {
	t.Parallel()
	relay := harness.StartRelay(t, harness.StartRedis(t).Addr)
	node := startNodeWithRedis(t, ownUsageConfig(relay.Addr))
	sendRequests(t, node, 5, "ann", noPlan)

	// The node shows no number that may be wrong, neither before nor after it has noticed the outage, and not even
	// a 0 for a user whom it has never seen.
	relay.Close()
	getOwnUsage(t, node, "ann").CheckProblem(t, http.StatusServiceUnavailable, "usage-unavailable")
	harness.WaitForLocalLimits(t, node)
	getOwnUsage(t, node, "idle").CheckProblem(t, http.StatusServiceUnavailable, "usage-unavailable")
	getAs(t, node, "ann", noPlan) // is served, and counted later

	relay.Open()
	harness.WaitForRedis(t, node)
	expectOwnUsage(t, node, "ann", 5+1)
}

func TestOwnUsageFollowsOverridesAndBlocks(t *testing.T) {
	t.Parallel()
	node := startNodeWithRedis(t, ownUsageConfig(harness.StartRedis(t).Addr))
	sendRequests(t, node, 5, "ann", noPlan)

	expectAdmin(t, node, "POST /overrides", `{"limit": "calls", "key": "ann", "unlimited": true}`, 200)
	expectAdmin(t, node, "POST /overrides", `{"limit": "credits", "key": "ann", "number": 30}`, 200)
	body := getOwnUsage(t, node, "ann").Body
	expectContains(t, "the unlimited calls", body, `"used":5,"limit":null`)
	expectContains(t, "the credits, two for each call", body, `"used":10,"limit":30,"remaining":20`)

	expectAdmin(t, node, "POST /blocks", `{"user": "ann", "for_s": 3600}`, 200)
	getOwnUsage(t, node, "ann").CheckProblem(t, http.StatusForbidden, "blocked")
}
