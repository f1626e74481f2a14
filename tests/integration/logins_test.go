package integration

import (
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startLoginCluster runs nodes in front of a login page, which accepts only the password "right". An address may fail
// five times an hour, and is then locked out.
func startLoginCluster(t *testing.T, redisAddr string, size int) (nodes []*harness.Node, page *harness.Upstream) {
	t.Helper()
	page = harness.StartUpstream(t)
	page.Handle(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})

	config := nodeConfig(redisAddr, `
routes:
  - path: /login
    upstream: ${UPSTREAM}
    rate_limit: {name: login, key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900}
`)
	config.Upstream = page.URL
	config.RedisTimeout = longTimeout
	config.Server = slowClients

	for range size {
		node := startNode(t, config)
		config.Join = node.Cluster().Own().Address
		nodes = append(nodes, node)
	}

	waitForDivisor(t, nodes)
	if redisAddr != noRedis {
		harness.WaitForRedis(t, nodes...)
	}
	return nodes, page
}

// login sends a password to a node, and returns the status.
func login(node *harness.Node, password string) int {
	return node.Get("/login", "Authorization", nodetest.BasicAuth("ann", password)).Status
}

// Nodes share a lockout through Redis, and an operator ends it on all of them. The exact numbers depend on timely
// replies from Redis, so TestLockoutAppliesOnAllNodes checks them in virtual time.
func TestNodesShareALockout(t *testing.T) {
	t.Parallel()
	nodes, _ := startLoginCluster(t, harness.StartRedis(t).Addr, 3)

	testutil.Eventually(t, "the nodes that have seen no wrong password reject the right one", func() bool {
		login(nodes[0], "wrong") // one more failure in each round, until the address is locked out
		return login(nodes[1], "right") == 429 && login(nodes[2], "right") == 429
	})

	// The operator refunds more failures than the five that an address may have.
	testutil.Eventually(t, "an operator has ended the lockout", func() bool {
		nodes[0].AdminRequest("POST", "/limits/login?key=127.0.0.1", `{"return": 1000}`)
		return login(nodes[0], "right") == 200 && login(nodes[1], "right") == 200 && login(nodes[2], "right") == 200
	})
}

func TestNodesWithoutRedisDivideTheAllowedFailures(t *testing.T) {
	t.Parallel()
	nodes, page := startLoginCluster(t, noRedis, 2)

	for i := range 40 { // far more than are allowed
		login(nodes[i%len(nodes)], "wrong")
	}

	const want = 2 + 2 // each node allows half of five failures, rounded down
	if got := page.Count(); got != want {
		t.Errorf("the login page has checked %d passwords, want %d", got, want)
	}
}
