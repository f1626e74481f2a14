package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func ownUsageConfig(redisAddr string) harness.Config {
	config := callsConfig(redisAddr, "key_by: user, quota: 1000000, per: month")
	config.More = "plans: {default: {name: credits, key_by: user, quota: unlimited, per: day, cost: 2}}"
	config.Routes = append(config.Routes, `path: /usage, auth_required: true, plans: off, respond: {usage: [calls, credits]}`)
	return config
}

func getOwnUsage(t *testing.T, n *harness.Node, user string) harness.Response {
	t.Helper()
	return n.Get("/usage", "Authorization", "Bearer "+harness.Token(t, user))
}

func expectOwnUsage(t *testing.T, n *harness.Node, user string, requests int) {
	t.Helper()
	var usage struct{ Quotas []struct{ Used int } }
	resp := getOwnUsage(t, n, user)
	resp.JSON(t, &usage)

	if len(usage.Quotas) != 2 || usage.Quotas[0].Used != requests || usage.Quotas[1].Used != 2*requests {
		t.Fatalf("%s: got %s, want %d calls and twice as many credits", user, resp.Body, requests)
	}
}

func TestOwnUsageIsTheBillOnEveryNode(t *testing.T) {
	t.Parallel()
	f := func(t *testing.T, config harness.Config) {
		t.Helper()
		nodes := harness.StartCluster(t, 3, config)
		harness.WaitForRedis(t, nodes...)

		// The last node never serves the caller.
		for i := 1; i <= 50; i++ {
			callAs(t, nodes[i%2], "ann", "", 3)
			expectOwnUsage(t, nodes[i%2], "ann", 3*i)
			expectOwnUsage(t, nodes[2], "ann", 3*i)
			expectOwnUsage(t, nodes[2], fmt.Sprint("idle", i), 0)
		}

		if got := listUsage(t, nodes[2], "top=all").String(); got != "ann 150" {
			t.Errorf("billed %s, want ann 150", got)
		}
	}

	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		f(t, ownUsageConfig(harness.StartRedis(t).Addr))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := ownUsageConfig(startRedisCluster(t).servers[0].Addr)
		config.RedisMore = inRedisCluster
		f(t, config)
	})
}

func TestOwnUsageIsUnavailableWithoutRedis(t *testing.T) {
	t.Parallel()
	relay := harness.StartRelay(t, harness.StartRedis(t).Addr)
	n := startCalls(t, ownUsageConfig(relay.Addr))
	callAs(t, n, "ann", "", 5)

	relay.Close()
	getOwnUsage(t, n, "ann").CheckProblem(t, http.StatusServiceUnavailable, "usage-unavailable")
	harness.WaitForLocalLimits(t, n)
	getOwnUsage(t, n, "idle").CheckProblem(t, http.StatusServiceUnavailable, "usage-unavailable")
	callAs(t, n, "ann", "", 1)

	relay.Open()
	harness.WaitForRedis(t, n)
	expectOwnUsage(t, n, "ann", 6)
}

func TestOwnUsageFollowsOverridesAndBlocks(t *testing.T) {
	t.Parallel()
	n := startCalls(t, ownUsageConfig(harness.StartRedis(t).Addr))
	callAs(t, n, "ann", "", 5)

	expectAdmin(t, n, "POST /overrides", `{"limit": "calls", "key": "ann", "unlimited": true}`, 200)
	expectAdmin(t, n, "POST /overrides", `{"limit": "credits", "key": "ann", "number": 30}`, 200)
	body := getOwnUsage(t, n, "ann").Body
	for _, want := range []string{`"used":5,"limit":null`, `"used":10,"limit":30,"remaining":20`} {
		if !strings.Contains(body, want) {
			t.Errorf("got %s, want %s", body, want)
		}
	}

	expectAdmin(t, n, "POST /blocks", `{"user": "ann", "for_s": 3600}`, 200)
	getOwnUsage(t, n, "ann").CheckProblem(t, http.StatusForbidden, "blocked")
}
