package integration

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// startLogin runs nodes in front of a login page. The returned function sends a password to one of them.
func startLogin(t *testing.T, redis string, nodes int) (login func(node int, password string) (status int), checked *atomic.Int64, first *harness.Node) {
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
	var all []*harness.Node
	for range nodes {
		n := startNode(t, c, c.YAML())
		c.Join = n.Cluster().Own().Address
		all = append(all, n)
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
		resp, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Error(err)
			return 0
		}
		_ = resp.Body.Close()
		return resp.StatusCode
	}, checked, all[0]
}

// Who has sent five wrong passwords is blocked on all nodes, also with the right one. Logins cost nothing.
func TestGuessesAreBlockedOnAllNodes(t *testing.T) {
	t.Parallel()
	login, checked, first := startLogin(t, harness.StartRedis(t).Addr, 3)
	for i := range 20 {
		if got := login(i, "right"); got != http.StatusOK {
			t.Errorf("login %d: got status %d, want 200", i, got)
		}
	}
	for i := range 5 {
		if got := login(i, "wrong"); got != http.StatusUnauthorized {
			t.Errorf("guess %d: got status %d, want 401", i, got)
		}
	}
	for i := range 6 {
		if got := login(i, []string{"wrong", "right"}[i/3]); got != http.StatusTooManyRequests {
			t.Errorf("guess %d: got status %d, want 429", 5+i, got)
		}
	}
	if checked.Load() != 25 {
		t.Errorf("the application has checked %d passwords, want 25", checked.Load())
	}
	first.AdminRequest("POST", "/limits/login?key=127.0.0.1", `{"return": 1000}`)
	for i := range 3 {
		testutil.Eventually(t, "an operator has ended the block", func() bool { return login(i, "right") == http.StatusOK })
	}
	if got := login(0, "wrong"); got != http.StatusUnauthorized {
		t.Errorf("a wrong password after an operator has helped: got status %d, want 401", got)
	}
}

// It is not parallel: beside other tests, Redis can need more than the longest redis.timeout_ms. Then each node counts for itself.
func TestParallelGuessesAreBlocked(t *testing.T) {
	login, checked, _ := startLogin(t, harness.StartRedis(t).Addr, 3)
	var all sync.WaitGroup
	for i := range 50 {
		all.Go(func() { login(i, "wrong") })
	}
	all.Wait()
	if checked.Load() != 5 {
		t.Errorf("the application has checked %d passwords, want 5", checked.Load())
	}
	testutil.Eventually(t, "all nodes reject the right password", func() bool {
		return login(0, "right") == 429 && login(1, "right") == 429 && login(2, "right") == 429
	})
}

// Without Redis, each node counts for itself.
func TestGuessesAreBlockedWithoutRedis(t *testing.T) {
	t.Parallel()
	login, checked, _ := startLogin(t, "", 2)
	for i := range 40 {
		login(i, "wrong")
	}
	if checked.Load() != 10 {
		t.Errorf("the application has checked %d passwords, want 5 on each node", checked.Load())
	}
}

// People who log in at the same time from one address wait for each other, and nobody is rejected.
// It is not parallel, because all logins must get their turn within ten seconds.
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
