package integration

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// loginFunc sends a password to a node.
type loginFunc func(node int, password string) (status int)

// startLogin runs nodes in front of a login page. checked counts the passwords that reach the page.
func startLogin(t *testing.T, redis string, nodes int) (login loginFunc, checked *atomic.Int64, all []*harness.Node) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	checked = &atomic.Int64{}
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		checked.Add(1)
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})

	c := harness.Config{
		Redis:        redis,
		RedisTimeout: longTimeout,
		Bind:         "127.0.0.1:0",
		Token:        "a-token-for-the-admin-port",
		Routes: []string{
			fmt.Sprintf(`path: "/login", upstream: %q, `+
				`rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900, name: login}`, upstream.URL),
		},
	}
	c.Server = slowClients

	for range nodes {
		n := startNode(t, c, c.YAML())
		c.Join = n.Cluster().Own().Address
		all = append(all, n)
	}

	for _, n := range all {
		testutil.Eventually(t, "the node divides limits by all nodes", func() bool {
			return n.Metrics().Sum("gateway_limiter_divisor") == float64(nodes)
		})
	}
	if redis != "" {
		harness.WaitForRedis(t, all...)
	}

	return func(node int, password string) int {
		url := all[node%nodes].URL("/login")
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		if err != nil {
			t.Error(err)
			return 0
		}
		request.SetBasicAuth("ann", password)

		resp, err := testutil.Client.Do(request)
		if err != nil {
			t.Error(err)
			return 0
		}
		_ = resp.Body.Close()
		return resp.StatusCode
	}, checked, all
}

// Nodes share a lockout through Redis, and an operator ends it on all of them. The exact numbers depend on timely
// replies from Redis, so TestLockoutAppliesOnAllNodes checks them in virtual time.
func TestNodesShareALockout(t *testing.T) {
	t.Parallel()
	login, _, nodes := startLogin(t, harness.StartRedis(t).Addr, 3)

	testutil.Eventually(t, "the nodes that have seen no wrong password reject the right one", func() bool {
		login(0, "wrong")
		return login(1, "right") == 429 && login(2, "right") == 429
	})

	testutil.Eventually(t, "an operator has ended the lockout", func() bool {
		nodes[0].AdminRequest("POST", "/limits/login?key=127.0.0.1", `{"return": 1000}`)
		return login(0, "right") == 200 && login(1, "right") == 200 && login(2, "right") == 200
	})
}

// Without Redis, the nodes divide the limit.
func TestLockoutWithoutRedis(t *testing.T) {
	t.Parallel()
	login, checked, _ := startLogin(t, "", 2)

	for i := range 40 {
		login(i, "wrong")
	}

	if checked.Load() != 4 {
		t.Errorf("the application has checked %d passwords, want 2 on each node", checked.Load())
	}
}
