package integration

import (
	"net/http"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A bill needs each caller's plan and quota. Redis keeps those of the last request, so a node that has never seen the
// caller can show them.
func TestUsageHasPlanAndQuotaAfterADeployment(t *testing.T) {
	t.Parallel()

	// The limits of pro put more keys behind the quota's in the same call to Redis.
	const sections = `
plans:
  default: []
  vip: []
  "=trial": []
  pro: [{name: daily, quota: 70, per: day}, {rps: 900}]
routes:
- path: /a
  respond: {}
  auth_optional: true
  rate_limit:
    {name: calls, key_by: user, quota: 2, per: month, number_from: "claim:quota", by_plan: {pro: 5000, vip: unlimited}}
`

	run := func(t *testing.T, config harness.Config, servers ...*redis.Client) {
		old := startNodeWithRedis(t, config)
		sendRequests(t, old, 6, "ann", "pro")
		sendRequests(t, old, 5, "bob", "vip")
		sendRequests(t, old, 4, "downgraded", "pro")

		// The caller has used 4, and its quota is now 2.
		getAs(t, old, "downgraded", "default").CheckStatus(t, "after the downgrade", 429)
		sendRequests(t, old, 3, "earlier", "pro")
		sendRequests(t, old, 2, "unlisted", "=trial") // by_plan lacks this plan, so its quota is 2
		// This caller has a quota of its own in a claim.
		old.Get("/a", "Authorization", nodetest.TokenWith(t, map[string]any{"sub": "own", "quota": 77}))
		old.Get("/a") // anonymous
		old.Stop()

		// The caller "earlier" keeps only its count, as after a node has restored it without knowing the plan.
		for _, server := range servers {
			for _, key := range server.Keys(t.Context(), "*:earlier:*:count").Val() {
				server.Set(t.Context(), key, "3 0", time.Hour) // 3 tokens taken, and none refunded
			}
		}

		node := startNodeWithRedis(t, config)
		get := func(path string) string { return node.AdminRequest(http.MethodGet, path, "").Body }

		// lookup has JSON values, so a field that the response omits is nil.
		type lookup struct{ Plan, Capacity, Remaining, Unlimited any }
		for user, want := range map[string]lookup{
			"ann":        {Plan: "pro", Capacity: 5000.0, Remaining: 5000.0 - 6},
			"bob":        {Plan: "vip", Unlimited: true},
			"downgraded": {Plan: "default", Capacity: 2.0, Remaining: 0.0},
			"earlier":    {}, // neither its plan nor its quota is known
		} {
			var got lookup
			node.AdminRequest(http.MethodGet, "/limits/calls?key="+user, "").JSON(t, &got)
			if got != want {
				t.Errorf("%s: got %+v, want %+v", user, got, want)
			}
		}

		// The apostrophe keeps a spreadsheet from taking =trial for a formula. The anonymous client is counted by its
		// address, in a copy of the limit whose ID is "ip:" and that of the limit, "name:calls".
		expectContains(t, "the CSV file", get("/limits/calls/usage?format=csv"), `key,used,limit,plan,quota
ann,6,calls,pro,5000
bob,5,calls,vip,unlimited
downgraded,4,calls,default,2
earlier,3,calls,,
unlisted,2,calls,'=trial,2
127.0.0.1,1,ip:name:calls,,2
own,1,calls,default,77
`)
		expectContains(t, "the JSON list", get("/limits/calls/usage"),
			`{"key":"ann","used":6,"limit":"calls","plan":"pro","quota":5000,`+
				`"allowance":{"number":5000,"source":"plan"}}`,
			`{"key":"bob","used":5,"limit":"calls","unlimited":true,"plan":"vip","quota":null,`+
				`"allowance":{"unlimited":true,"source":"plan"}}`,
			`{"key":"earlier","used":3,"limit":"calls","quota":null}`)
		expectContains(t, "the quota of the plan", get("/limits/daily/usage?format=csv"), "ann,6,daily,pro,70\n")
	}

	t.Run("one server", func(t *testing.T) {
		t.Parallel()
		server := harness.StartRedis(t)
		run(t, proxiedConfig(server.Addr, sections), server.Client)
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		servers := startRedisCluster(t).servers
		config := proxiedConfig(servers[0].Addr, sections)
		config.RedisMore = inRedisCluster
		run(t, config, servers[0].Client, servers[1].Client, servers[2].Client)
	})
}
