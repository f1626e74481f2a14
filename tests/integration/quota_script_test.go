package integration

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// For random requests with several quotas, the script returns the same as a simple model in Go, even if Redis loses its
// data.
func TestQuotaScriptAgreesWithAModel(t *testing.T) {
	t.Parallel()
	t.Run("Redis", func(t *testing.T) {
		t.Parallel()
		compareQuotaScript(t, runInRedis(t, harness.StartRedis(t), quotaScriptFiles()...))
	})

	// Some Redis-compatible servers have a newer Lua.
	t.Run("Lua 5.4", func(t *testing.T) {
		t.Parallel()
		harness.Require(t, "quota script in Lua 5.4", "lua5.4")
		compareQuotaScript(t, runInLua(t, quotaScriptFiles()...))
	})
}

// modelQuota is a quota as it should be in Redis, in tokens.
type modelQuota struct {
	size            int64
	onlyCounts      bool
	taken, refunded int64
}

// compareQuotaScript runs 80 random calls for each of four seeds, and compares each result with [modelQuota].
func compareQuotaScript(t *testing.T, script scriptRunner) {
	t.Helper()
	asNumber := map[bool]int64{false: 0, true: 1}

	// The larger unit shows whether a number loses digits, or gets an exponent.
	for seed, unit := range []int64{1, 1, 1, 99_999_989} {
		random := rand.New(rand.NewPCG(uint64(seed), 7))
		quotas := []*modelQuota{{size: 60 * unit}, {size: 90 * unit}, {size: 20 * unit, onlyCounts: true}}

		for step := range 80 {
			hasLostData := random.IntN(20) == 0
			if hasLostData {
				script.deleteAllData(t)
			}

			var keys []string
			var args []any
			var needs []int64
			isGranted := true
			for i, quota := range quotas {
				need := random.Int64N(4) * unit
				report := (random.Int64N(7) - 3) * unit // admitted without a call; negative for a refund
				needs = append(needs, need)

				// Usually, the node has not seen the totals. After a data loss, it has, and restores them.
				var known modelQuota
				if hasLostData {
					known = *quota
				}

				key := fmt.Sprintf("{quota:%d:%d}", seed, i)
				keys = append(keys, key, key+":receipts")
				args = append(args, fmt.Sprintf(`{"Quota": %d, "OnlyCounts": %t, "TTL": 3600, `+
					`"Need": %d, "Report": %d, "Taken": %d, "Refunded": %d, `+
					`"Receipt": {"ID": %d, "KeepFrom": 1}, "Terms": {"At": 1, "Quota": %[1]d}}`,
					quota.size, quota.onlyCounts, need, report, known.taken, known.refunded, 1+step))

				// A report always counts.
				quota.taken += max(report, 0)
				quota.refunded = min(quota.refunded+max(-report, 0), quota.taken)
				isGranted = isGranted && (quota.fits(need) || quota.onlyCounts)
			}

			// The request takes its tokens from all quotas, or from none.
			var want []int64
			for i, quota := range quotas {
				fits := quota.fits(needs[i])
				if isGranted {
					quota.taken += needs[i]
				}
				want = append(want, asNumber[fits], asNumber[isGranted], quota.taken, quota.refunded)
			}

			got := script(t, keys, args)[1:] // without the time
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d, step %d, with %s: got %v, want %v", seed, step, args, got, want)
			}
		}
	}
}

// fits reports whether the quota has this many tokens left.
func (q *modelQuota) fits(need int64) bool { return need == 0 || q.taken-q.refunded+need <= q.size }

// A node that has lost the reply to a call does not know whether Redis has run it. So its next call rolls that call
// back by its ID, and repeats what must still count. Each charge then counts once, in whatever order the calls arrive.
func TestQuotaScriptRollsBackCalls(t *testing.T) {
	t.Parallel()

	server := harness.StartRedis(t)
	run := runInRedis(t, server, quotaScriptFiles()...)
	keys := []string{"quota", "quota:receipts"}
	server.Client.Set(t.Context(), keys[1], "written by somebody else", 0) // the script must replace it

	// An ID is a time in microseconds. KeepFrom is the oldest call whose receipt the node may still need.
	const ignored = -1 // the script returns nothing for a call that was rolled back before it arrived
	calls := []struct {
		name     string
		receipt  string
		need     int // tokens for a request
		report   int // tokens that were admitted without a call; negative for a refund
		wantUsed int64
	}{
		{name: "a charge", receipt: `{"ID": 1, "KeepFrom": 1}`, need: 10, wantUsed: 10},
		{name: "a charge whose reply is lost", receipt: `{"ID": 2, "KeepFrom": 2}`, need: 4, wantUsed: 10 + 4},
		{name: "its rollback", receipt: `{"ID": 3, "KeepFrom": 2, "RollBack": [2]}`, report: 1, wantUsed: 10 + 1},
		{
			name:     "the reply to the rollback is lost too",
			receipt:  `{"ID": 4, "KeepFrom": 2, "RollBack": [2, 3]}`,
			report:   1,
			wantUsed: 10 + 1,
		},

		{name: "a refund", receipt: `{"ID": 5, "KeepFrom": 5}`, report: -3, wantUsed: 11 - 3},
		{name: "the refund again", receipt: `{"ID": 6, "KeepFrom": 5, "RollBack": [5]}`, report: -3, wantUsed: 11 - 3},

		// Call 7 has not arrived, so its rollback refunds nothing. It leaves a tombstone, which makes Redis ignore it.
		{name: "a rollback that overtakes its call", receipt: `{"ID": 8, "KeepFrom": 7, "RollBack": [7]}`, wantUsed: 8},
		{name: "another call", receipt: `{"ID": 9, "KeepFrom": 9}`, need: 1, wantUsed: 9},
		{name: "the overtaken call", receipt: `{"ID": 7, "KeepFrom": 7}`, need: 5, wantUsed: ignored},

		// The tombstone of a call is kept for a minute after its rollback, however old the call is.
		{name: "a rollback after 90 s", receipt: `{"ID": 9e7, "KeepFrom": 10, "RollBack": [10]}`, wantUsed: 9},
		{name: "a second later", receipt: `{"ID": 9.1e7, "KeepFrom": 9.1e7}`, need: 1, wantUsed: 10},
		{name: "the call from 91 s ago", receipt: `{"ID": 10, "KeepFrom": 10}`, need: 5, wantUsed: ignored},
		{name: "much later", receipt: `{"ID": 2e8, "KeepFrom": 2e8}`, need: 1, wantUsed: 11},
	}
	for _, call := range calls {
		arg := fmt.Sprintf(`{"Quota": 1000, "TTL": 3600, "Need": %d, "Report": %d, "Receipt": %s}`,
			call.need, call.report, call.receipt)
		result := run(t, keys, []any{arg})

		used := int64(ignored)
		if len(result) > 0 {
			taken := result[3] // after the time, whether the quota had room, and whether all had
			refunded := result[4]
			used = taken - refunded
		}
		if used != call.wantUsed {
			t.Errorf("%s: %d tokens are used, want %d", call.name, used, call.wantUsed)
		}
	}

	// The last call came at 200 s, when all tombstones had expired, and its KeepFrom has released all older receipts.
	if kept := server.Client.ZCard(t.Context(), keys[1]).Val(); kept != 1 {
		t.Errorf("Redis keeps %d receipts and tombstones, want only the last receipt", kept)
	}
}

// quotaReport is a call of the quota script that reports tokens which a node has admitted on its own.
type quotaReport struct {
	id       int
	tokens   int
	rollBack string // the IDs of earlier calls, as JSON; empty: none
}

// arg returns the call as the argument for one quota.
func (r quotaReport) arg() string {
	const format = `{"Quota": 1000, "TTL": 3600, "Report": %d, "Receipt": {"ID": %d, "KeepFrom": 1, "RollBack": %s}}`
	return fmt.Sprintf(format, r.tokens, r.id, cmp.Or(r.rollBack, "[]"))
}

// withoutCommand runs call while an ACL forbids a command, and returns its error.
func withoutCommand(t *testing.T, server *harness.Redis, command string, call func() error) error {
	t.Helper()
	setRedisUser(t, server, "default -"+command)
	err := call()
	setRedisUser(t, server, "default +"+command)
	return err
}

// An ACL aborts the script at one of its commands. The node repeats the charges and the rollbacks of that call. It also
// rolls the call back if a proxy has hidden the error. Either way, each charge must count once.
func TestQuotaScriptIsAllOrNothing(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	server := harness.StartRedis(t)
	script := readScript(t, quotaScriptFiles()...)

	f := func(command, lastRollBack string) {
		t.Run(testutil.CaseName(command, lastRollBack), func(t *testing.T) {
			key := command + lastRollBack // holds "TAKEN REFUNDED"
			send := func(report quotaReport) error {
				return server.Client.Eval(t.Context(), script, []string{key, key + ":receipts"}, report.arg()).Err()
			}

			// The reply to the first call is lost, so the next ones roll it back and repeat its 4 tokens.
			// Call 2 adds 1 new token, and call 3 adds 2 more.
			if err := send(quotaReport{id: 1, tokens: 4}); err != nil {
				t.Fatal(err)
			}

			err := withoutCommand(t, server, command, func() error {
				return send(quotaReport{id: 2, tokens: 4 + 1, rollBack: "[1]"})
			})
			if !redisclient.WasNotExecuted(err) {
				t.Errorf("got the error %v, want a refusal", err)
			}
			if count := server.Client.Get(t.Context(), key).Val(); count != "4 0" {
				t.Errorf("after the aborted call: got the count %q, want still 4 tokens", count)
			}

			if err := send(quotaReport{id: 3, tokens: 4 + 1 + 2, rollBack: lastRollBack}); err != nil {
				t.Fatal(err)
			}
			if count := server.Client.Get(t.Context(), key).Val(); count != "7 0" {
				t.Errorf("after the last call: got the count %q, want 7 tokens", count)
			}
		})
	}

	// The script uses each of these commands for call 2.
	for _, command := range []string{"mget", "zscore", "zrange", "zremrangebyscore", "zadd", "expire", "set"} {
		f(command, "[1]")    // the node has seen the refusal of call 2
		f(command, "[1, 2]") // a proxy has hidden it
	}
}

// Redis stops checking its memory once a script has written anything, so the order of the commands matters. The first
// write must be one that a full Redis refuses, or the script would keep adding keys.
func TestFullRedisRefusesTheQuotaScript(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "a full Redis")

	server := harness.StartRedis(t)
	server.Configure("maxmemory-policy", "noeviction", "maxmemory", "1") // one byte, so Redis is full

	script := readScript(t, quotaScriptFiles()...)
	arg := `{"Quota": 1000, "TTL": 3600, "Need": 1, "Receipt": {"ID": 1, "KeepFrom": 1}}`
	err := server.Client.Eval(t.Context(), script, []string{"quota", "receipts"}, arg).Err()

	if !redisclient.WasNotExecuted(err) {
		t.Errorf("got the error %v, want a refusal", err)
	}
}

// A call for two quotas rolls an earlier call back. The count of quota a stays as it is, so the script first needs SET
// for quota b, and is aborted there. If it had already used up the receipt of a, the next call would charge a twice.
func TestAbortedQuotaScriptRollsNothingBack(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	server := harness.StartRedis(t)
	script := readScript(t, quotaScriptFiles()...)
	send := func(forA, forB quotaReport) error {
		keys := []string{"a", "a:receipts", "b", "b:receipts"}
		return server.Client.Eval(t.Context(), script, keys, forA.arg(), forB.arg()).Err()
	}

	if err := send(quotaReport{id: 1, tokens: 4}, quotaReport{id: 1, tokens: 1}); err != nil {
		t.Fatal(err)
	}

	err := withoutCommand(t, server, "set", func() error {
		return send(quotaReport{id: 2, tokens: 4, rollBack: "[1]"}, quotaReport{id: 2, tokens: 2, rollBack: "[1]"})
	})
	if err == nil {
		t.Error("the script has succeeded without SET, want an error")
	}

	// Call 3 repeats the rollback of call 1 and its 4 tokens for a. Those for b no longer matter.
	err = send(quotaReport{id: 3, tokens: 4, rollBack: "[1]"}, quotaReport{id: 3, tokens: 3, rollBack: "[1]"})
	if err != nil {
		t.Fatal(err)
	}
	if count := server.Client.Get(t.Context(), "a").Val(); count != "4 0" {
		t.Errorf("quota a has the count %q, want 4 tokens taken and 0 refunded", count)
	}
}

// quotaScriptFiles returns the parts of the script of quotas, in their order.
func quotaScriptFiles() []string {
	return []string{"common.lua", "quota/history.lua", "quota/receipts.lua", "quota/quota.lua", "quota/quotas_only.lua"}
}
