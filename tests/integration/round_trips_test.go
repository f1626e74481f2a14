package integration

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// takeCommandsAbout returns the names of the commands with a caller's keys that Redis has run since the last call,
// including those inside scripts. Redis must log every command as slow.
func takeCommandsAbout(t *testing.T, redis *harness.Redis, caller string) (names []string) {
	t.Helper()
	entries, err := redis.Client.SlowLogGet(t.Context(), -1).Result()
	if err != nil {
		t.Fatal(err)
	}
	redis.Client.Do(t.Context(), "slowlog", "reset")

	for _, entry := range entries {
		if slices.ContainsFunc(entry.Args, func(arg string) bool { return strings.Contains(arg, ":"+caller) }) {
			names = append(names, strings.ToLower(entry.Args[0]))
		}
	}
	return names
}

// A node needs one script for each request, whether Redis admits it or either limit rejects it. The last request goes
// to a node that has not seen the caller, and so cannot reject it without Redis.
func TestRateAndQuotaTakeOneRoundTrip(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "round trips to Redis")

	for name, rateLimit := range map[string]string{
		"the rate is used up": `
      - {name: burst, key_by: user, rate: 3, per: day}
      - {name: calls, key_by: user, quota: 100, per: month}`,
		"the quota is used up": `
      - {name: burst, key_by: user, rate: 100, per: day}
      - {name: calls, key_by: user, quota: 3, per: month}`,
		"two of each, with a history": `
      - {name: burst, key_by: user, rate: 100, per: day}
      - {name: total, key_by: global, rate: 100, per: day}
      - {name: daily, key_by: user, quota: 3, per: day, history_days: 30}
      - {name: calls, key_by: user, quota: 100, per: month}`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := harness.StartRedis(t)
			redis.Configure("slowlog-log-slower-than", "0", "slowlog-max-len", "1000000")
			nodes := harness.StartCluster(t, 2, limitConfig(redis.Addr, rateLimit))
			harness.WaitForRedis(t, nodes...)
			getAs(t, nodes[0], "bob", noPlan) // Redis has the script from now on

			for i, wantStatus := range []int{http.StatusOK, http.StatusOK, http.StatusOK, http.StatusTooManyRequests} {
				getAs(t, nodes[i/3], "ann", noPlan).CheckStatus(t, "ann's request", wantStatus)

				commands := takeCommandsAbout(t, redis, "ann")
				isOther := func(name string) bool { return name != "evalsha" }
				if scripts := slices.DeleteFunc(slices.Clone(commands), isOther); len(scripts) != 1 {
					t.Errorf("request %d has cost the commands %q, want one script", i+1, commands)
				}
				if isBilled := slices.Contains(commands, "zadd"); isBilled != (wantStatus == http.StatusOK) {
					t.Errorf("request %d has cost the commands %q, want a receipt only if it is served", i+1, commands)
				}
			}

			expectUsage(t, nodes[0], "ann 3, bob 1")
		})
	}
}
