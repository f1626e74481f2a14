package limiter

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// reference is a textbook token bucket.
type reference struct {
	limit  *Limit
	tokens float64
	at     time.Time
}

// tolerance is the number of tokens by which rounded times may differ.
func (r *reference) tolerance() float64 { return 3e-6 * float64(r.limit.Rate) }

func (r *reference) take(now time.Time, cost int) bool {
	refilled := max(now.Sub(r.at).Seconds(), 0) * float64(r.limit.Rate) / r.limit.Period.Seconds()
	r.tokens = min(r.tokens+refilled, float64(r.limit.Capacity))
	r.at = now

	if r.tokens+r.tolerance() < float64(cost) {
		return false
	}
	r.tokens -= float64(cost)
	return true
}

// checkReminder calls Redis after it has lost data. The call restores the bucket's level, less the time that the call
// may take.
func (r *reference) checkReminder(t *testing.T, l *Limiter, key string) {
	t.Helper()
	b := l.stored(key)
	if b == nil {
		return
	}
	r.take(time.Now(), 0)
	l.syncNow(b, true)
	left := float64(r.limit.Capacity) - float64(b.redisDebt(l.now()))/float64(r.limit.interval())
	most := r.tokens + l.redis.Timeout.Seconds()*float64(r.limit.Rate)
	if left < r.tokens-1e-3 || left > most+1e-3 {
		t.Fatalf("%d/s, burst %d: %.4f tokens are left after Redis lost data, want %.4f to %.4f",
			r.limit.Rate, r.limit.Capacity, left, r.tokens, most)
	}
	r.tokens = left
}

// Redis, a node without Redis and a node that switches between the two all decide like the reference, for random
// limits, costs and pauses. This holds even if Redis loses its data, restores an old snapshot or is down for a while.
func TestDecisionsMatchReference(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"redis", "alone", "outages", "lost data", "old data"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range testutil.Size[uint64](1, 8) {
				synctest.Test(t, func(t *testing.T) { compare(t, name, rand.New(rand.NewPCG(seed, 1))) })
			}
		})
	}
}

func compare(t *testing.T, fault string, rng *rand.Rand) {
	t.Helper()
	s := NewFakeRedis(t)
	l := newWithoutProber(t, s, nil)
	var end func()
	if fault == "alone" {
		end = outage(l)
	}
	for round := range 12 {
		rate := []int{1, 2, 4, 5, 10, 50, 100}[rng.IntN(7)]
		burst := 1 + rng.IntN(40)
		limit := perSecond(fmt.Sprint("r", round), ScopeUser, rate, burst)
		limit.Strict = true
		want := reference{limit: limit, tokens: float64(limit.Capacity), at: time.Now()}
		old := ""
		for step := range 60 {
			wait(time.Duration(rng.IntN(28_000)) * 10 * time.Microsecond)
			key := "rate:test:{" + limit.ID + ":k}"
			switch {
			case fault == "outages" && rng.IntN(10) == 0:
				if end == nil {
					end = outage(l)
				} else {
					end()
					end = nil
				}
			case fault == "lost data" && rng.IntN(10) == 0:
				s.Del(key)
				want.checkReminder(t, l, key)
			case fault == "old data" && rng.IntN(10) == 0:
				if old == "" {
					old, _ = s.Get(key)
				} else {
					_ = s.Set(key, old)
					want.checkReminder(t, l, key)
				}
			}

			cost := 1 + rng.IntN(min(limit.Capacity, 4))
			before := want.tokens
			got := l.Check(t.Context(), []Bucket{{Limit: limit, Key: "k", Cost: cost}}, nil)
			allowed := want.take(time.Now(), cost)
			wantRemaining := math.Floor(want.tokens + want.tolerance())
			if got.Allowed != allowed || math.Abs(float64(got.Remaining)-wantRemaining) > 0 {
				t.Fatalf("%d/s, burst %d, step %d, cost %d: got %+v; "+
					"the reference had %.4f tokens, allows %t and has %.4f left",
					limit.Rate, limit.Capacity, step, cost, got, before, allowed, want.tokens)
			}
		}
	}
	if end != nil {
		end()
	}
}
