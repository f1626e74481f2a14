package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestUsageHasPlanAndQuotaAfterADeployment(t *testing.T) {
	t.Parallel()
	const limit = `key_by: user, quota: 2, per: month, number_from: "claim:quota", by_plan: {pro: 5000, vip: unlimited}`

	f := func(t *testing.T, config harness.Config, servers ...*redis.Client) {
		t.Helper()

		// The limits of pro put keys behind the quota's in the same call.
		config.More = `plans: {default: [], vip: [], "=trial": [], pro: [{name: daily, quota: 70, per: day}, {rps: 900}]}`
		old := startCalls(t, config)

		callAs(t, old, "ann", "pro", 6)
		callAs(t, old, "bob", "vip", 5)
		callAs(t, old, "downgraded", "pro", 4)
		if got := callAs(t, old, "downgraded", "default", 1).Status; got != http.StatusTooManyRequests {
			t.Errorf("after the downgrade: got %d, want 429", got)
		}
		callAs(t, old, "earlier", "pro", 3)
		callAs(t, old, "unlisted", "=trial", 2)
		claims := map[string]any{"iss": "api-gateway", "sub": "own", "quota": 77, "exp": time.Now().Add(time.Hour).Unix()}
		old.Get("/a", "Authorization", "Bearer "+harness.SignToken(t, "HS256", harness.Secret, claims))
		old.Get("/a")
		old.Stop()

		for _, server := range servers {
			// A node can restore a count without knowing the terms of the caller's last request.
			for _, key := range server.Keys(t.Context(), "*:earlier:*:count").Val() {
				server.Set(t.Context(), key, "3 0", time.Hour)
			}
		}

		n := startCalls(t, config)
		expect := func(path string, wantParts ...string) {
			t.Helper()
			body := n.AdminRequest(http.MethodGet, path, "").Body
			for _, want := range wantParts {
				if !strings.Contains(body, want) {
					t.Errorf("%s: got %s, want it to contain %s", path, body, want)
				}
			}
		}

		lookUp := func(user, want string) {
			t.Helper()
			var b map[string]any
			n.AdminRequest(http.MethodGet, "/limits/calls?key="+user, "").JSON(t, &b)
			if got := fmt.Sprint([]any{b["plan"], b["capacity"], b["remaining"], b["unlimited"]}); got != want {
				t.Errorf("%s: got %s, want %s", user, got, want)
			}
		}
		lookUp("ann", "[pro 5000 4994 <nil>]")
		lookUp("bob", "[vip <nil> <nil> true]")
		lookUp("downgraded", "[default 2 0 <nil>]")
		lookUp("earlier", "[<nil> <nil> <nil> <nil>]")

		expect("/limits/calls/usage?format=csv", `key,used,limit,plan,quota
ann,6,calls,pro,5000
bob,5,calls,vip,unlimited
downgraded,4,calls,default,2
earlier,3,calls,,
unlisted,2,calls,'=trial,2
127.0.0.1,1,ip:name:calls,,2
own,1,calls,default,77
`)
		expect("/limits/calls/usage",
			`{"key":"ann","used":6,"limit":"calls","plan":"pro","quota":5000,`+
				`"allowance":{"number":5000,"source":"plan"}}`,
			`{"key":"bob","used":5,"limit":"calls","unlimited":true,"plan":"vip","quota":null,`+
				`"allowance":{"unlimited":true,"source":"plan"}}`,
			`{"key":"earlier","used":3,"limit":"calls","quota":null}`)
		expect("/limits/daily/usage?format=csv", "ann,6,daily,pro,70\n")
	}

	t.Run("one server", func(t *testing.T) {
		t.Parallel()
		server := harness.StartRedis(t)
		f(t, callsConfig(server.Addr, limit), server.Client)
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		servers := startRedisCluster(t).servers
		config := callsConfig(servers[0].Addr, limit)
		config.RedisMore = inRedisCluster
		f(t, config, servers[0].Client, servers[1].Client, servers[2].Client)
	})
}
