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

// readScript returns the text of a script that has these parts.
func readScript(t *testing.T, files ...string) (script string) {
	t.Helper()
	for _, file := range files {
		part, err := os.ReadFile(filepath.Join("../../limiter", file))
		if err != nil {
			t.Fatal(err)
		}
		script += string(part)
	}
	return script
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

// The script does what its comment says, for random requests with several buckets, even if Redis loses its data.
func TestLimiterScript(t *testing.T) {
	t.Parallel()
	t.Run("Redis", func(t *testing.T) {
		t.Parallel()
		compareScript(t, runInRedis(t, harness.StartRedis(t), "leases.lua", "gcra.lua"))
	})

	// Some Redis-compatible servers have a newer Lua.
	t.Run("Lua 5.4", func(t *testing.T) {
		t.Parallel()
		harness.Require(t, "limiter script in Lua 5.4", "lua5.4")
		compareScript(t, runInLua(t, "leases.lua", "gcra.lua"))
	})
}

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

func runInLua(t *testing.T, files ...string) scriptRunner {
	t.Helper()
	script := filepath.Join(t.TempDir(), "script.lua")
	if err := os.WriteFile(script, []byte(readScript(t, files...)), 0o600); err != nil {
		t.Fatal(err)
	}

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
		for _, field := range strings.Split(lines.Text(), "\t") {
			var value int64
			if _, err := fmt.Sscan(field, &value); err != nil {
				t.Fatal(err)
			}
			result = append(result, value)
		}
		return result
	}
}

func compareScript(t *testing.T, run scriptRunner) {
	t.Helper()
	for seed := range uint64(8) {
		rng := rand.New(rand.NewPCG(seed, 7))
		burst := 1 + rng.IntN(30)
		buckets := []scriptBucket{{}, {}, {wait: 2}}
		for step := range 80 {
			if rng.IntN(20) == 0 {
				run(t, nil, nil)
			}

			var keys []string
			var args []any
			var items []scriptItem
			for i, b := range buckets {
				it := scriptItem{required: rng.IntN(4) > 0}
				if rng.IntN(5) > 0 {
					it.need = 1 + rng.IntN(min(burst, 4))
					it.want = it.need + rng.IntN(3)
				}
				if rng.IntN(5) == 0 {
					it.debt = rng.IntN(9) - 4
				}

				it.extra = rng.IntN(10) * min(it.need, 1)
				if b.wait > 0 {
					it.want = it.need
					it.extra = 0 // such limits have no leases
				}
				items = append(items, it)

				key := fmt.Sprintf("rate:model:%d:%d", seed, i)
				keys = append(keys, key, "{"+key+"}:refunded", "{"+key+"}:leases")
				interval := int64(tokenInterval)
				fill := interval * int64(burst)
				wait := interval * int64(b.wait)
				args = append(args, scriptArg(t,
					argGroup{
						"Interval":    interval,
						"BurstOffset": fill,
						"MaxOffset":   fill + wait,
						"IdleTimeout": 20 * time.Second,
						"IsShadow":    !it.required && b.wait == 0,
					},
					argGroup{"Need": it.need, "Want": it.want, "MaxDelay": wait},
					argGroup{
						"Offset":   interval * int64(b.used),
						"Refunded": interval * int64(b.refunded),
						"Unsynced": interval * int64(it.debt),
						"Position": "0",
					},
					argGroup{
						"RenewedAt": b.renewedAt,
						"Leased":    interval * int64(b.leased),
						"Unused":    0,
						"Missing":   interval * int64(min(b.leased, b.used)),
						"Extra":     it.extra,
					}))
			}

			before := fmt.Sprintf("%+v", buckets)
			want := expectedResult(buckets, items, burst)
			got := run(t, keys, args)

			for i, it := range items {
				taken := int(got[1+4*i])
				untilFull := time.Duration(got[2+4*i]) * time.Microsecond
				buckets[i].leased = max(taken-it.need, 0)
				buckets[i].renewedAt = got[0]
				if taken != want[i] || (untilFull-time.Duration(buckets[i].used)*tokenInterval).Abs() > time.Hour {
					t.Fatalf("seed %d, step %d, burst %d, bucket %d of %s, %+v: "+
						"the script took %d tokens and the bucket is full in %s; want %d, and %d tokens used",
						seed, step, burst, i, before, it, taken, untilFull, want[i], buckets[i].used)
				}
			}
		}
	}
}

// expectedResult returns the tokens that the script should take, and updates the buckets.
func expectedResult(buckets []scriptBucket, items []scriptItem, burst int) (taken []int) {
	rejected := false
	for i, it := range items {
		b := &buckets[i]
		refunded := min(max(-it.debt, 0), b.used)
		b.used = min(b.used+max(it.debt, 0), burst+b.wait) - refunded
		b.refunded += refunded

		left := burst - b.used
		taken = append(taken, 0)
		if it.need > 0 && it.need <= left+b.wait {
			half := int(math.Floor((float64(left-it.need) - float64(burst)/2) / 2)) // of what is above the middle
			taken[i] = max(it.need, min(it.want, left), it.need+min(it.extra, half))
		} else if it.need > 0 && (it.required || b.wait > 0) {
			rejected = true
		}
	}

	for i := range items {
		if rejected && taken[i] > 0 {
			taken[i] = -1
		}
		buckets[i].used += max(taken[i], 0)
	}
	return taken
}

// The limit holds after somebody has replaced what Redis knows about a bucket of one token. At worst, the token is used
// up.
func TestLimiterScriptAfterManipulation(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	run := runInRedis(t, server, "leases.lua", "gcra.lua")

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

	for _, key := range keys {
		// The Lua of the embedded Redis reads an exponent only after a decimal point, and cannot read "inf".
		values := []string{"", "x", "nan", "inf", "-inf", "1.0e300", "1.0e18", "-1.0e300", "1 1 1 1 1", "9e99 1 1 1 1"}
		for _, value := range values {
			t.Run(testutil.CaseName(key, value), func(t *testing.T) {
				if value == "inf" {
					harness.RequireRealRedis(t, "infinite numbers in Redis")
				}

				run(t, nil, nil)
				if value == "" {
					server.Client.RPush(t.Context(), key, "x")
				} else {
					server.Client.Set(t.Context(), key, value, 0)
				}

				first := run(t, keys, args)
				second := run(t, keys, args)
				isFull := key == keys[0] && slices.Contains([]string{"inf", "1.0e300", "1.0e18"}, value)
				if (first[1] == 1) == isFull || second[1] != 0 {
					t.Errorf("%s is %q: the first call took %d tokens, the second one %d",
						key, value, first[1], second[1])
				}
				untilFull := time.Duration(second[2]) * time.Microsecond
				if (untilFull - tokenInterval).Abs() > time.Hour {
					t.Errorf("%s is %q: the bucket is full in %s, want %s", key, value, untilFull, tokenInterval)
				}
			})
		}
	}
}

// A semaphore with one permit also survives manipulated keys: the first request gets the permit, and the second one
// waits.
func TestSemaphoreAfterManipulation(t *testing.T) {
	t.Parallel()
	server := harness.StartRedis(t)
	run := runInRedis(t, server, "semaphore/semaphore.lua")
	keys := []string{"rate:permits", "rate:permits:queue", "rate:permits:nodes"}

	for _, key := range keys {
		for _, value := range []string{"", "x"} {
			t.Run(testutil.CaseName(key, value), func(t *testing.T) {
				run(t, nil, nil)
				if value == "" {
					server.Client.RPush(t.Context(), key, "x")
				} else {
					server.Client.Set(t.Context(), key, value, 0)
				}

				for i := range int64(3) {
					got := run(t, keys, []any{"node", 1, 5, 3, 0, 0, 0, fmt.Sprint("node:", i)})
					if want := []int64{0, 1, i, min(i+1, 2)}; !slices.Equal(got, want) {
						t.Errorf("%s is %q: call %d returned %v, want %v", key, value, i, got, want)
					}
				}
			})
		}
	}
}
