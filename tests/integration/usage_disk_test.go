package integration

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// loneSellerConfig returns the configuration of a single node that sells 5 requests a month, or 10 in the plan pro.
func loneSellerConfig(redisAddr string) harness.Config {
	return harness.Config{Redis: redisAddr, Token: adminToken, Sections: `
plans: {default: [], pro: []}
defaults: {auth_required: true}
routes:
  - path: /a
    respond: {status: 200}
    rate_limit: {name: calls, key_by: user, quota: 5, per: month, by_plan: {pro: 10}}
  - path: /usage
    respond: {usage: [calls]}`}
}

// startWithSameDisk starts a process in the place of one that has ended.
func startWithSameDisk(t *testing.T, ended *harness.Node, env ...string) *harness.Node {
	t.Helper()
	node := harness.StartProgram(t, os.Args[0], ended.File, env...)
	node.Token = adminToken
	return node
}

// expectLimitsCommand runs `gateway limits`, and checks its exit code and parts of its output.
func expectLimitsCommand(t *testing.T, node *harness.Node, command string, wantCode int, wantParts ...string) {
	t.Helper()
	output := harness.Run(t, adminEnv(node), strings.Fields("limits "+command)...)
	if output.Code != wantCode {
		t.Errorf("%s: got %+v, want the exit code %d", command, output, wantCode)
	}
	expectContains(t, command, output.Stdout+output.Stderr, wantParts...)
}

func TestSingleNodeKeepsItsQuotasAcrossARestart(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, loneSellerConfig(noRedis).YAML())
	sendRequests(t, node, 7, "ann", "pro")
	sendRequests(t, node, 3, "bob", noPlan)
	sendRequests(t, node, 1, "cat", noPlan)

	node.Stop()
	node = startWithSameDisk(t, node)

	expectLimitsCommand(t, node, "usage calls --csv", 0, "ann,7,calls,pro,10\nbob,3,calls,default,5\n")
	expectContains(t, "the lookup", expectAdmin(t, node, "GET /limits/calls?key=ann", "", 200), `"used": 7`, `"pro"`)
	ownUsage := node.Get("/usage", "Authorization", nodetest.TokenWith(t, map[string]any{"sub": "cat"})).Body
	expectContains(t, "the customer's own usage", ownUsage, `"used":1,`)
	expectServedOutOf30(t, []*harness.Node{node}, "bob", noPlan, 2)
}

func TestSingleNodeWarnsOfAKillAfterEveryLaterRestart(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, loneSellerConfig(noRedis).YAML())
	node.Token = adminToken
	sendRequests(t, node, 4, "ann", noPlan)
	sendRequests(t, node, 3, "bob", noPlan)
	expectLimitsCommand(t, node, "reset calls bob", 0) // saves all counts before it is confirmed

	node.Kill()
	for range 2 {
		node = startWithSameDisk(t, node)

		expectUsage(t, node, "ann 4")
		expectLimitsCommand(t, node, "usage calls", 3, "did not stop cleanly")
		expectLimitsCommand(t, node, "usage calls --period previous", 0)
		node.Stop()
	}
}

func TestSingleNodeWarnsOfAKillRightAfterItsFirstRequest(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, loneSellerConfig(noRedis).YAML())
	getAs(t, node, "ann", noPlan).CheckStatus(t, "the first request", http.StatusOK)

	node.Kill()
	node = startWithSameDisk(t, node)

	expectContains(t, "the warning", listUsage(t, node, "").Warning, "did not stop cleanly")
}

func TestSingleNodeTakesItsUsageToRedis(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, loneSellerConfig(noRedis).YAML())
	sendRequests(t, node, 7, "ann", "pro")
	node.Stop()

	node.Replace(loneSellerConfig(harness.StartRedis(t).Addr).YAML())
	node = startWithSameDisk(t, node)
	harness.WaitForRedis(t, node)
	testutil.Eventually(t, "the counts are in Redis", func() bool {
		return node.Log.Line("carried the counts of quotas over") != ""
	})

	expectLimitsCommand(t, node, "usage calls --csv", 0, "ann,7,calls,pro,10\n")
	expectServedOutOf30(t, []*harness.Node{node}, "ann", "pro", 3)
}

// One node's list would look like a complete bill.
func TestSeveralNodesWithoutRedisListNoUsage(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, limitConfig(noRedis, `{name: calls, key_by: user, quota: 10, per: month}`))
	waitForDivisor(t, nodes)

	refusal := expectAdmin(t, nodes[0], "GET /limits/calls/usage", "", http.StatusServiceUnavailable)

	expectContains(t, "the refusal", refusal, "each node counts on its own")
}
