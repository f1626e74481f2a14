package integration

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// tokenInterval is so long that no token is refilled during the test.
const tokenInterval = 10 * time.Hour

// readScript returns the text of a script that consists of these files of package limiter.
func readScript(t *testing.T, files ...string) (script string) {
	t.Helper()
	for _, file := range files {
		script += readFile(t, filepath.Join("../../limiter", file))
	}
	return script
}

// rateScriptFiles returns the parts of the script for rates.
func rateScriptFiles() []string {
	return []string{"common.lua", "leases.lua", "gcra.lua", "rates_only.lua"}
}

// scriptBucket is a bucket as a node remembers it, in tokens.
type scriptBucket struct {
	wait           int // tokens for which a request can wait
	used, refunded int
	leased         int   // the lease of this node. It is used up when the next call renews it
	renewedAt      int64 // when Redis has returned the lease
}

// scriptItem is what a call wants from one bucket, in tokens.
type scriptItem struct {
	need, want, debt int
	extra            int // tokens to lease
	required         bool
}

// argGroup is a group of scriptArgs in limiter/redis.go.
type argGroup map[string]any

// scriptArg returns the argument of the script for one bucket.
func scriptArg(t *testing.T, limit, request, known, lease argGroup) string {
	t.Helper()

	text, err := json.Marshal(map[string]argGroup{"Limit": limit, "Request": request, "Known": known, "Lease": lease})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// scriptRunner runs the script with keys and arguments. Without keys, it deletes all data.
type scriptRunner func(t *testing.T, keys []string, args []any) []int64

// deleteAllData simulates a data loss of Redis.
func (run scriptRunner) deleteAllData(t *testing.T) {
	t.Helper()
	run(t, nil, nil)
}

// For random requests with several buckets, the script takes the same tokens as a simple model in Go, even if Redis
// loses its data.
func TestLimiterScriptAgreesWithAModel(t *testing.T) {
	t.Parallel()
	t.Run("Redis", func(t *testing.T) {
		t.Parallel()
		compareScript(t, runInRedis(t, harness.StartRedis(t), rateScriptFiles()...))
	})

	// Some Redis-compatible servers have a newer Lua.
	t.Run("Lua 5.4", func(t *testing.T) {
		t.Parallel()
		harness.Require(t, "limiter script in Lua 5.4", "lua5.4")
		compareScript(t, runInLua(t, rateScriptFiles()...))
	})
}

// runInRedis returns a runner for the script that consists of these files.
func runInRedis(t *testing.T, redis *harness.Redis, files ...string) scriptRunner {
	t.Helper()
	script := readScript(t, files...)
	return func(t *testing.T, keys []string, args []any) []int64 {
		t.Helper()
		if len(keys) == 0 {
			if err := redis.Client.FlushAll(t.Context()).Err(); err != nil {
				t.Fatal(err)
			}
			return nil
		}

		result, err := redis.Client.Eval(t.Context(), script, keys, args...).Int64Slice()
		if err != nil {
			t.Fatal(err)
		}
		return result
	}
}

// runInLua is like [runInRedis], but runs the script in lua5.4, with the imitation of Redis in testdata/redis.lua.
func runInLua(t *testing.T, files ...string) scriptRunner {
	t.Helper()
	script := filepath.Join(t.TempDir(), "script.lua")
	writeFile(t, script, readScript(t, files...))

	cmd := exec.CommandContext(t.Context(), "lua5.4", "testdata/redis.lua", script)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Wait()
	})

	lines := bufio.NewScanner(out)
	return func(t *testing.T, keys []string, args []any) (result []int64) {
		t.Helper()
		if len(keys) == 0 {
			fmt.Fprintln(in)
			return nil
		}

		fields := append([]string{fmt.Sprint(len(keys))}, keys...)
		for _, arg := range args {
			fields = append(fields, fmt.Sprint(arg))
		}
		fmt.Fprintln(in, strings.Join(fields, "\t"))

		if !lines.Scan() {
			t.Fatal("the script has failed")
		}
		for field := range strings.SplitSeq(lines.Text(), "\t") {
			var value int64
			if _, err := fmt.Sscan(field, &value); err != nil {
				t.Fatal(err)
			}
			result = append(result, value)
		}
		return result
	}
}

// compareScript runs 80 random calls for each of eight seeds, and compares each result with [expectedResult]. Each call
// is for three buckets, and the last of them has a queue.
func compareScript(t *testing.T, run scriptRunner) {
	t.Helper()
	for seed := range uint64(8) {
		random := rand.New(rand.NewPCG(seed, 7))
		burst := 1 + random.IntN(30)
		buckets := []scriptBucket{{}, {}, {wait: 2}}
		for step := range 80 {
			if random.IntN(20) == 0 {
				run.deleteAllData(t)
			}

			var keys []string
			var args []any
			var items []scriptItem
			for i, bucket := range buckets {
				item := scriptItem{required: random.IntN(4) > 0}
				if random.IntN(5) > 0 {
					item.need = 1 + random.IntN(min(burst, 4))
					item.want = item.need + random.IntN(3)
				}
				if random.IntN(5) == 0 {
					item.debt = random.IntN(9) - 4
				}

				item.extra = random.IntN(10) * min(item.need, 1)
				if bucket.wait > 0 {
					item.want = item.need
					item.extra = 0 // such limits have no leases
				}
				items = append(items, item)

				key := fmt.Sprintf("rate:model:%d:%d", seed, i)
				keys = append(keys, key, "{"+key+"}:refunded", "{"+key+"}:leases")
				interval := int64(tokenInterval)
				fill := interval * int64(burst)
				wait := interval * int64(bucket.wait)
				args = append(args, scriptArg(t,
					argGroup{
						"Interval":    interval,
						"BurstOffset": fill,
						"MaxOffset":   fill + wait,
						"IdleTimeout": 20 * time.Second,
						"IsShadow":    !item.required && bucket.wait == 0,
					},
					argGroup{"Need": item.need, "Want": item.want, "MaxDelay": wait},
					argGroup{
						"Offset":   interval * int64(bucket.used),
						"Refunded": interval * int64(bucket.refunded),
						"Unsynced": interval * int64(item.debt),
						"Position": "0",
					},
					argGroup{
						"RenewedAt": bucket.renewedAt,
						"Leased":    interval * int64(bucket.leased),
						"Unused":    0,
						"Missing":   interval * int64(min(bucket.leased, bucket.used)),
						"Extra":     item.extra,
					}))
			}

			before := fmt.Sprintf("%+v", buckets)
			want := expectedResult(buckets, items, burst)
			got := run(t, keys, args)

			for i, item := range items {
				taken := int(got[1+4*i]) // the time is followed by four numbers for each bucket
				untilFull := time.Duration(got[2+4*i]) * time.Microsecond
				buckets[i].leased = max(taken-item.need, 0)
				buckets[i].renewedAt = got[0]

				wantUntilFull := time.Duration(buckets[i].used) * tokenInterval

				// An hour is a tenth of a token, and allows for the time that the test takes.
				if taken != want[i] || (untilFull-wantUntilFull).Abs() > time.Hour {
					t.Fatalf("seed %d, step %d, burst %d, bucket %d of %s, %+v: "+
						"the script took %d tokens and the bucket is full in %s; want %d, and %d tokens used",
						seed, step, burst, i, before, item, taken, untilFull, want[i], buckets[i].used)
				}
			}
		}
	}
}

// expectedResult returns the tokens that the script should take, and updates the buckets.
func expectedResult(buckets []scriptBucket, items []scriptItem, burst int) (taken []int) {
	rejected := false
	for i, item := range items {
		bucket := &buckets[i]
		refunded := min(max(-item.debt, 0), bucket.used)
		bucket.used = min(bucket.used+max(item.debt, 0), burst+bucket.wait) - refunded
		bucket.refunded += refunded

		left := burst - bucket.used
		taken = append(taken, 0)
		if item.need > 0 && item.need <= left+bucket.wait {
			half := int(math.Floor((float64(left-item.need) - float64(burst)/2) / 2)) // of what is above the middle
			taken[i] = max(item.need, min(item.want, left), item.need+min(item.extra, half))
		} else if item.need > 0 && (item.required || bucket.wait > 0) {
			rejected = true
		}
	}

	for i := range items {
		if rejected && taken[i] > 0 {
			taken[i] = -1 // this bucket has enough tokens, but another one has not
		}
		buckets[i].used += max(taken[i], 0)
	}
	return taken
}

// aList is a value for [overwrite] that gives the key the wrong type.
const aList = "a list"

// overwrite sets a key that does not exist yet to a string, or to [aList].
func overwrite(t *testing.T, server *harness.Redis, key, value string) {
	t.Helper()
	if value == aList {
		server.Client.RPush(t.Context(), key, "x")
		return
	}
	server.Client.Set(t.Context(), key, value, 0)
}

// The limit holds after somebody has replaced what Redis knows about a bucket of one token. At worst, the token is used
// up.
func TestLimiterScriptAfterManipulation(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	run := runInRedis(t, server, rateScriptFiles()...)

	// Each call asks for the only token, from a node that knows nothing about the bucket.
	keys := []string{"rate:bucket", "rate:bucket:refunded", "rate:bucket:leases"}
	interval := int64(tokenInterval)
	args := []any{scriptArg(t,
		argGroup{
			"Interval":    interval,
			"BurstOffset": interval,
			"MaxOffset":   interval,
			"IdleTimeout": 20 * time.Second,
		},
		argGroup{"Need": 1, "Want": 1, "MaxDelay": 0},
		argGroup{"Offset": 0, "Refunded": 0, "Unsynced": 0, "Position": "0"},
		argGroup{"RenewedAt": 0, "Leased": 0, "Unused": 0, "Missing": 0, "Extra": 0})}
	const taken, microsUntilFull = 1, 2 // positions in the result

	// The Lua of the embedded Redis reads an exponent only after a decimal point, and cannot read "inf". The values
	// with five numbers look like the record in the key for leases.
	values := []string{aList, "x", "nan", "inf", "-inf", "1.0e300", "1.0e18", "-1.0e300", "1 1 1 1 1", "9e99 1 1 1 1"}
	farFuture := []string{"inf", "1.0e300", "1.0e18"}

	// Each key in turn gets each value. The first call may take the token, and the second never.
	for _, key := range keys {
		for _, value := range values {
			t.Run(testutil.CaseName(key, value), func(t *testing.T) {
				if value == "inf" {
					harness.RequireRealRedis(t, "infinite numbers in Redis")
				}
				run.deleteAllData(t)
				overwrite(t, server, key, value)

				first := run(t, keys, args)
				second := run(t, keys, args)

				// The bucket's own key is the time at which it is full again, so the far future means that it is empty.
				wantFirst := int64(1)
				if key == "rate:bucket" && slices.Contains(farFuture, value) {
					wantFirst = 0
				}
				if first[taken] != wantFirst || second[taken] != 0 {
					t.Errorf("the calls took %d and %d tokens, want %d and 0", first[taken], second[taken], wantFirst)
				}

				untilFull := time.Duration(second[microsUntilFull]) * time.Microsecond

				// An hour is a tenth of a token, and allows for the time that the test takes.
				if (untilFull - tokenInterval).Abs() > time.Hour {
					t.Errorf("the bucket is full in %s, want %s", untilFull, tokenInterval)
				}
			})
		}
	}
}

// A semaphore with one permit also survives manipulated keys: the first request gets the permit, and the next ones
// wait.
func TestSemaphoreAfterManipulation(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	run := runInRedis(t, server, "semaphore/semaphore.lua")
	keys := []string{"rate:permits", "rate:permits:queue", "rate:permits:nodes"}

	type result struct{ lost, inUse, waiting, answer int64 }
	const granted, queued = 1, 2
	acquire := func(t *testing.T, permit string) result {
		t.Helper()
		const permits, maxQueue, ttlSeconds = 1, 5, 3 // the queue has room for both waiting requests
		const held, released, renewed = 0, 0, 0       // the node reports no earlier permits

		got := run(t, keys, []any{"node", permits, maxQueue, ttlSeconds, held, released, renewed, permit})
		if len(got) != 4 {
			t.Fatalf("got %v, want four numbers", got)
		}
		return result{lost: got[0], inUse: got[1], waiting: got[2], answer: got[3]}
	}

	for _, key := range keys {
		for _, value := range []string{aList, "x"} { // both have the wrong type: the keys are sorted sets
			t.Run(testutil.CaseName(key, value), func(t *testing.T) {
				run.deleteAllData(t)
				overwrite(t, server, key, value)

				// Three requests of one node. A permit is named NODE:NUMBER.
				got := []result{acquire(t, "node:0"), acquire(t, "node:1"), acquire(t, "node:2")}

				want := []result{
					{inUse: 1, answer: granted},
					{inUse: 1, waiting: 1, answer: queued},
					{inUse: 1, waiting: 2, answer: queued},
				}
				if !slices.Equal(got, want) {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		}
	}
}
