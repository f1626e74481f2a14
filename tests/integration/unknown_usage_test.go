package integration

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func usageConfig() harness.Config {
	return harness.Config{
		Token: "a-token-for-the-admin-port",
		Routes: []string{
			`path: /quota, respond: {}, rate_limit: {name: quota, key_by: ip, quota: 10, per: month, strict: true}`,
			`path: /permits, upstream: "http://127.0.0.1:1", rate_limit: {name: permits, key_by: ip, concurrency: 1}`,
			`path: /login, upstream: "http://127.0.0.1:1", ` +
				`rate_limit: {name: login, key_by: ip, rate: 1, per: hour, cost_from: "status:401"}`,
		},
	}
}

func expectUnknownUsage(t *testing.T, n *harness.Node) {
	t.Helper()

	for _, request := range []string{
		"POST /limits/quota", "GET /limits/permits", "POST /limits/login", "GET /limits/quota", "GET /limits/login",
	} {
		body := expectAdmin(t, n, request+"?key=127.0.0.1", `{"return": 10}`, 503)
		if !strings.Contains(body, "Redis") {
			t.Errorf("%s: got %s, want the cause", request, body)
		}
	}
}

func TestUsageIsUnknownWhileRedisIsDown(t *testing.T) {
	t.Parallel()

	config := usageConfig()
	config.Redis = harness.StartRedis(t).Addr
	served := startNode(t, config, config.YAML())

	relay := harness.StartRelay(t, config.Redis)
	config.Redis = relay.Addr
	operated := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, served, operated)

	for range 10 {
		served.Get("/quota")
	}

	relay.Close()
	expectUnknownUsage(t, operated) // before the node has noticed the outage
	harness.WaitForLocalLimits(t, operated)
	expectUnknownUsage(t, operated)

	relay.Open()
	harness.WaitForRedis(t, operated)

	body := expectAdmin(t, operated, "GET /limits/quota?key=127.0.0.1", "", 200)
	if !strings.Contains(body, `"used": 10`) {
		t.Errorf("got %s, want 10 used: a refund that has failed must not run later", body)
	}
}

func TestUsageIsUnknownInClusterWithoutRedis(t *testing.T) {
	t.Parallel()

	expectUnknownUsage(t, harness.StartCluster(t, 2, usageConfig())[0])
}
