package integration

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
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
	c := harness.Config{Redis: redis, RedisTimeout: longTimeout, Bind: "127.0.0.1:0", Token: "a-token-for-the-admin-port", Routes: []string{
		fmt.Sprintf(`path: "/login", upstream: %q, rate_limit: {key_by: ip, rate: 5, per: hour, cost_from: "status:401,403", block_s: 900, name: login}`, upstream.URL),
	}}
	c.Server = slowClients
	for range nodes {
		n := startNode(t, c, c.YAML())
		c.Join = n.Cluster().Own().Address
		all = append(all, n)
	}
	for _, n := range all {
		testutil.Eventually(t, "the node divides limits by all nodes", func() bool { return n.Metrics().Sum("gateway_limiter_divisor") == float64(nodes) })
	}
	if redis != "" {
		harness.WaitForRedis(t, all...)
	}
	return func(node int, password string) int {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+all[node%nodes].Addr+"/login", nil)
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

// checkLogins runs check with three nodes that share a Redis. Like checkInTime, it starts over if check fails after a
// late reply from Redis.
func checkLogins(t *testing.T, check func(login loginFunc, checked *atomic.Int64, first *harness.Node) error) {
	t.Helper()
	var err error
	testutil.Retry(t, "Redis replies to everything in time", func() bool {
		login, checked, nodes := startLogin(t, harness.StartRedis(t).Addr, 3)
		err = check(login, checked, nodes[0])
		return err == nil || !slices.ContainsFunc(nodes, func(n *harness.Node) bool {
			return n.Metrics().Sum("gateway_limiter_redis_calls_total", `outcome="timeout"`) > 0
		})
	})
	if err != nil {
		t.Error(err)
	}
}

// A client that sends five wrong passwords is locked out on all nodes, even with the right password. Successful logins
// do not count.
func TestLockoutAppliesOnAllNodes(t *testing.T) {
	t.Parallel()
	checkLogins(t, func(login loginFunc, checked *atomic.Int64, first *harness.Node) error {
		for i := range 20 {
			if got := login(i, "right"); got != http.StatusOK {
				return fmt.Errorf("login %d: got status %d, want 200", i, got)
			}
		}
		for i := range 5 {
			if got := login(i, "wrong"); got != http.StatusUnauthorized {
				return fmt.Errorf("attempt %d: got status %d, want 401", i, got)
			}
		}
		for i := range 6 {
			if got := login(i, []string{"wrong", "right"}[i/3]); got != http.StatusTooManyRequests {
				return fmt.Errorf("attempt %d: got status %d, want 429", 5+i, got)
			}
		}
		if checked.Load() != 25 {
			return fmt.Errorf("the application has checked %d passwords, want 25", checked.Load())
		}
		first.AdminRequest("POST", "/limits/login?key=127.0.0.1", `{"return": 1000}`)
		for i := range 3 {
			testutil.Eventually(t, "an operator has lifted the lockout", func() bool { return login(i, "right") == http.StatusOK })
		}
		if got := login(0, "wrong"); got != http.StatusUnauthorized {
			return fmt.Errorf("a wrong password after the refund: got status %d, want 401", got)
		}
		return nil
	})
}

// It is not parallel: beside other tests, Redis can need more than the longest redis.timeout_ms. Then each node counts
// locally.
func TestParallelFailedLoginsCauseLockout(t *testing.T) {
	checkLogins(t, func(login loginFunc, checked *atomic.Int64, _ *harness.Node) error {
		var all sync.WaitGroup
		for i := range 1000 {
			all.Go(func() { login(i, fmt.Sprint("wrong ", i)) })
		}
		all.Wait()
		if got := checked.Load(); got < 5 || got > 10 {
			return fmt.Errorf("%d passwords were checked, want 5 to 10: at most twice the limit", got)
		}
		testutil.Eventually(t, "all nodes reject the right password", func() bool {
			return login(0, "right") == 429 && login(1, "right") == 429 && login(2, "right") == 429
		})
		return nil
	})
}

func TestRedisCallsPerLogin(t *testing.T) {
	redis := harness.StartRedis(t)
	login, _, _ := startLogin(t, redis.Addr, 1)
	login(0, "right") // loads the script
	before := redis.Scripts()
	for range 50 {
		login(0, "right")
	}
	if got := redis.Scripts() - before; got != 50 {
		t.Errorf("50 logins have cost %d scripts, want one each", got)
	}
	for range 5 {
		login(0, "wrong")
	}
	before, start := redis.Scripts(), time.Now()
	for range 200 {
		login(0, "wrong")
	}
	if got, most := redis.Scripts()-before, 2+2*int(time.Since(start).Seconds()); got > most {
		t.Errorf("200 attempts during a lockout have cost %d scripts, want at most %d", got, most)
	}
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

// Concurrent logins from one address are queued, and none is rejected. It is not parallel, because all logins must
// leave the queue within ten seconds.
func TestParallelLoginsWait(t *testing.T) {
	login, _, _ := startLogin(t, harness.StartRedis(t).Addr, 3)
	var all sync.WaitGroup
	for i := range 60 {
		all.Go(func() {
			if got := login(i, "right"); got != http.StatusOK {
				t.Errorf("login %d: got status %d, want 200", i, got)
			}
		})
	}
	all.Wait()
}
