package integration

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The script does what its comment says, for random requests with several quotas, even if Redis loses its data.
func TestQuotaScript(t *testing.T) {
	t.Parallel()
	t.Run("Redis", func(t *testing.T) {
		t.Parallel()
		compareQuotaScript(t, runInRedis(t, harness.StartRedis(t), "quota/receipts.lua", "quota/quota.lua"))
	})

	// Some Redis-compatible servers have a newer Lua.
	t.Run("Lua 5.4", func(t *testing.T) {
		t.Parallel()
		harness.Require(t, "quota script in Lua 5.4", "lua5.4")
		compareQuotaScript(t, runInLua(t, "quota/receipts.lua", "quota/quota.lua"))
	})
}

// modelQuota is a quota as it should be in Redis, in tokens.
type modelQuota struct {
	size            int64
	onlyCounts      bool
	taken, refunded int64
}

func compareQuotaScript(t *testing.T, run scriptRunner) {
	t.Helper()
	asNumber := map[bool]int64{false: 0, true: 1}

	// The larger unit shows whether a number loses digits, or gets an exponent.
	for seed, unit := range []int64{1, 1, 1, 99_999_989} {
		rng := rand.New(rand.NewPCG(uint64(seed), 7))
		quotas := []modelQuota{{size: 60 * unit}, {size: 90 * unit}, {size: 20 * unit, onlyCounts: true}}

		for step := range 80 {
			// Usually, the node has not seen the totals. After a data loss, it has.
			hasLostData := rng.IntN(20) == 0
			if hasLostData {
				run(t, nil, nil)
			}

			var keys []string
			var args []any
			var needs []int64
			isGranted := true
			for i := range quotas {
				q := &quotas[i]
				need := rng.Int64N(4) * unit
				report := (rng.Int64N(7) - 3) * unit
				needs = append(needs, need)

				key := fmt.Sprintf("{quota:%d:%d}", seed, i)
				keys = append(keys, key, key+":receipts")
				args = append(args, fmt.Sprintf(`{"Quota": %d, "OnlyCounts": %t, "TTL": 3600, `+
					`"Need": %d, "Report": %d, "Taken": %d, "Refunded": %d, `+
					`"Receipt": {"ID": %d, "KeepFrom": 1}, "Terms": {"At": 1, "Quota": %[1]d}}`,
					q.size, q.onlyCounts, need, report,
					q.taken*asNumber[hasLostData], q.refunded*asNumber[hasLostData], 1+step))

				q.taken += max(report, 0)
				q.refunded = min(q.refunded+max(-report, 0), q.taken)
				isGranted = isGranted && (q.fits(need) || q.onlyCounts)
			}

			var want []int64
			for i := range quotas {
				q := &quotas[i]
				fits := q.fits(needs[i])
				q.taken += needs[i] * asNumber[isGranted]
				want = append(want, asNumber[fits], asNumber[isGranted], q.taken, q.refunded)
			}

			if got := run(t, keys, args)[1:]; !slices.Equal(got, want) {
				t.Fatalf("seed %d, step %d, with %s: got %v, want %v", seed, step, args, got, want)
			}
		}
	}
}

func (q *modelQuota) fits(need int64) bool { return need == 0 || q.taken-q.refunded+need <= q.size }

func TestQuotaScriptRollsBackCalls(t *testing.T) {
	t.Parallel()

	server := harness.StartRedis(t)
	run := runInRedis(t, server, "quota/receipts.lua", "quota/quota.lua")
	keys := []string{"quota", "quota:receipts"}
	server.Client.Set(t.Context(), keys[1], "written by somebody else", 0)

	const ignored = -1
	for _, call := range []struct {
		about        string
		receipt      string
		take, report int
		wantUsed     int64
	}{
		{about: "a charge", receipt: `"ID": 1, "KeepFrom": 1`, take: 10, wantUsed: 10},
		{about: "a charge whose reply is lost", receipt: `"ID": 2, "KeepFrom": 2`, take: 4, wantUsed: 14},
		{about: "its rollback", receipt: `"ID": 3, "KeepFrom": 2, "RollBack": [2]`, report: 1, wantUsed: 11},
		{
			about:    "that reply is lost too",
			receipt:  `"ID": 4, "KeepFrom": 2, "RollBack": [2, 3]`,
			report:   1,
			wantUsed: 11,
		},

		{about: "a refund", receipt: `"ID": 5, "KeepFrom": 5`, report: -3, wantUsed: 8},
		{about: "the refund again", receipt: `"ID": 6, "KeepFrom": 5, "RollBack": [5]`, report: -3, wantUsed: 8},

		{about: "a rollback that overtakes its call", receipt: `"ID": 8, "KeepFrom": 7, "RollBack": [7]`, wantUsed: 8},
		{about: "another call", receipt: `"ID": 9, "KeepFrom": 9`, take: 1, wantUsed: 9},
		{about: "the overtaken call", receipt: `"ID": 7, "KeepFrom": 7`, take: 5, wantUsed: ignored},

		{about: "a rollback after a long outage", receipt: `"ID": 9e7, "KeepFrom": 10, "RollBack": [10]`, wantUsed: 9},
		{about: "a second later", receipt: `"ID": 9.1e7, "KeepFrom": 9.1e7`, take: 1, wantUsed: 10},
		{about: "the call from before the outage", receipt: `"ID": 10, "KeepFrom": 10`, take: 5, wantUsed: ignored},
		{about: "much later", receipt: `"ID": 2e8, "KeepFrom": 2e8`, take: 1, wantUsed: 11},
	} {
		arg := fmt.Sprintf(`{"Quota": 1000, "TTL": 3600, "Need": %d, "Report": %d, "Receipt": {%s}}`,
			call.take, call.report, call.receipt)
		result := run(t, keys, []any{arg})

		used := int64(ignored)
		if len(result) > 0 {
			used = result[3] - result[4]
		}
		if used != call.wantUsed {
			t.Errorf("%s: %d tokens are used, want %d", call.about, used, call.wantUsed)
		}
	}

	if kept := server.Client.ZCard(t.Context(), keys[1]).Val(); kept != 1 {
		t.Errorf("Redis keeps %d receipts and tombstones, want only the last receipt", kept)
	}
}

// An ACL aborts the script at one of its commands. The node repeats the charges and the rollbacks of that call. It also
// rolls the call back if a proxy has hidden the error. Either way, each charge must count once.
func TestQuotaScriptIsAllOrNothing(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")

	client := harness.StartRedis(t).Client
	script := readScript(t, "quota/receipts.lua", "quota/quota.lua")

	f := func(command, lastRollBack string) {
		t.Helper()
		key := command + lastRollBack
		run := func(id, report int, rollBack string) error {
			arg := fmt.Sprintf(`{"Quota": 1000, "TTL": 3600, "Report": %d, "Receipt": {"ID": %d, "KeepFrom": 1, "RollBack": %s}}`,
				report, id, rollBack)
			return client.Eval(t.Context(), script, []string{key, key + ":receipts"}, arg).Err()
		}

		// The reply to the first call is lost, so the next ones roll it back and repeat its charge.
		testutil.Must(0, run(1, 4, "[]"))

		testutil.Must(client.Do(t.Context(), "ACL", "SETUSER", "default", "-"+command).Result())
		err := run(2, 4+1, "[1]")
		testutil.Must(client.Do(t.Context(), "ACL", "SETUSER", "default", "+"+command).Result())

		if count := client.Get(t.Context(), key).Val(); !redisclient.WasNotExecuted(err) || count != "4 0" {
			t.Errorf("without %s: got the error %v and the count %q, want a refusal and no change", command, err, count)
		}

		testutil.Must(0, run(3, 4+1+2, lastRollBack))
		if count := client.Get(t.Context(), key).Val(); count != "7 0" {
			t.Errorf("without %s, and the rollback of %s: got the count %q, want 7 tokens", command, lastRollBack, count)
		}
	}
	for _, command := range []string{"mget", "zscore", "zrange", "zremrangebyscore", "zadd", "expire", "set"} {
		f(command, "[1]")
		f(command, "[1, 2]")
	}
}

// Redis stops checking its memory once a script has written anything, so the order of the commands matters.
func TestFullRedisRefusesTheQuotaScript(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "a full Redis")

	server := harness.StartRedis(t)
	server.Configure("maxmemory-policy", "noeviction", "maxmemory", "1")

	script := readScript(t, "quota/receipts.lua", "quota/quota.lua")
	arg := `{"Quota": 1000, "TTL": 3600, "Need": 1, "Receipt": {"ID": 1, "KeepFrom": 1}}`
	if err := server.Client.Eval(t.Context(), script, []string{"quota", "receipts"}, arg).Err(); !redisclient.WasNotExecuted(err) {
		t.Errorf("got the error %v, want a refusal", err)
	}
}

// The rollback of the first quota leaves its count as it is, and the script is aborted at SET for the second one.
func TestAbortedQuotaScriptRollsNothingBack(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")

	client := harness.StartRedis(t).Client
	script := readScript(t, "quota/receipts.lua", "quota/quota.lua")
	run := func(id int, rollBack string) error {
		const arg = `{"Quota": 1000, "TTL": 3600, "Report": %d, "Receipt": {"ID": %d, "KeepFrom": 1, "RollBack": %s}}`
		return client.Eval(t.Context(), script, []string{"a", "a:receipts", "b", "b:receipts"},
			fmt.Sprintf(arg, 4, id, rollBack), fmt.Sprintf(arg, id, id, rollBack)).Err()
	}

	testutil.Must(0, run(1, "[]"))
	testutil.Must(client.Do(t.Context(), "ACL", "SETUSER", "default", "-set").Result())
	err := run(2, "[1]")
	testutil.Must(client.Do(t.Context(), "ACL", "SETUSER", "default", "+set").Result())
	testutil.Must(0, run(3, "[1]"))

	if count := client.Get(t.Context(), "a").Val(); err == nil || count != "4 0" {
		t.Errorf("got the error %v and the count %q, want an error and 4 tokens", err, count)
	}
}
