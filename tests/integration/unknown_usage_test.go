package integration

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// threeKindsOfLimits has a quota, a concurrency limit and a lockout.
const threeKindsOfLimits = `
routes:
  - path: /quota
    respond: {}
    rate_limit: {name: quota, key_by: ip, quota: 10, per: month, strict: true}
  - path: /permits
    upstream: http://127.0.0.1:1
    rate_limit: {name: permits, key_by: ip, concurrency: 1}
  - path: /login
    upstream: http://127.0.0.1:1
    rate_limit: {name: login, key_by: ip, rate: 1, per: hour, cost_from: "status:401"}
`

// expectUnknownUsage tries to show (GET) the usage of [threeKindsOfLimits], and to refund (POST) 10 tokens. It checks
// that each request gets a 503 that names Redis as the cause.
func expectUnknownUsage(t *testing.T, node *harness.Node) {
	t.Helper()
	for _, request := range []string{
		"POST /limits/quota", "GET /limits/permits", "POST /limits/login", "GET /limits/quota", "GET /limits/login",
	} {
		body := expectAdmin(t, node, request+"?key=127.0.0.1", `{"return": 10}`, 503)
		expectContains(t, request, body, "Redis")
	}
}

// One node serves a caller, and an operator asks another one, which has lost Redis. It must not answer with its own
// count of zero.
func TestUsageIsUnknownWhileRedisIsDown(t *testing.T) {
	t.Parallel()

	config := harness.Config{Token: adminToken, Redis: harness.StartRedis(t).Addr, Sections: threeKindsOfLimits}
	served := startNode(t, config)

	relay := harness.StartRelay(t, config.Redis)
	config.Redis = relay.Addr
	operated := startNode(t, config)
	harness.WaitForRedis(t, served, operated)

	for range 10 { // uses the whole quota
		served.Get("/quota")
	}

	relay.Close()
	expectUnknownUsage(t, operated) // before the node has noticed the outage
	harness.WaitForLocalLimits(t, operated)
	expectUnknownUsage(t, operated)

	relay.Open()
	harness.WaitForRedis(t, operated)

	// With Redis, the usage is known again. The refunds of 10 that got a 503 have changed nothing.
	body := expectAdmin(t, operated, "GET /limits/quota?key=127.0.0.1", "", 200)
	if !strings.Contains(body, `"used": 10`) {
		t.Errorf("got %s, want 10 used: a refund that has failed must not run later", body)
	}
}

// Without Redis, each node of a cluster knows only its own part of the usage.
func TestUsageIsUnknownInClusterWithoutRedis(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{Token: adminToken, Sections: threeKindsOfLimits})

	expectUnknownUsage(t, nodes[0])
}
