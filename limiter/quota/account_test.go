package quota

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The estimated cost is reserved, and replaced by the real one when the request ends.
func TestRealCostReplacesEstimate(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Set) {
		b := limiter.Bucket{Limit: quota("q", 1000, limiter.Month), Key: "ann", Cost: 100}
		b.Limit.CostFrom = "header:X-Cost"

		used := 0
		for _, step := range []struct {
			cost        int
			isKnown     bool
			wantCharged int
		}{
			{isKnown: false, wantCharged: 100},
			{cost: -5, isKnown: true, wantCharged: 100},
			{cost: 40, isKnown: true, wantCharged: 40},
			{cost: 300, isKnown: true, wantCharged: 300},
			{cost: 0, isKnown: true, wantCharged: 0},
			{cost: 5000, isKnown: true, wantCharged: 1000},
		} {
			reserve(t.Context(), l, []limiter.Bucket{b}).list[0].CommitCost(step.cost, step.isKnown)

			used += step.wantCharged
			if got := testutil.Must(l.State(b)); got.Used != used {
				t.Errorf("%d used after a request of %d, want %d", got.Used, step.cost, used)
			}
		}
	})
}

// A stream can cost more than a whole quota, for example because it has lasted for three days.
func TestMeasuredCostIsChargedInFull(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Set) {
		b := limiter.Bucket{Limit: quota("q", 100_000, limiter.Day), Key: "ann"}
		b.Limit.CostFrom = "bytes"
		b.Limit.IsCostMeasured = true

		reserve(t.Context(), l, []limiter.Bucket{b}).commitCost(180_000)

		if got := testutil.Must(l.State(b)); got.Used != 180_000 {
			t.Errorf("%d tokens are used, want 180000", got.Used)
		}

		// After a reset, a few cheap requests bring the reservation down again.
		testutil.Must(l.Refund(b, limiter.MaxQuota))
		reserve(t.Context(), l, []limiter.Bucket{b}).commitCost(1)
		if got := reserve(t.Context(), l, []limiter.Bucket{b}).list[0].Cost(); got > 80_000 {
			t.Errorf("the second request reserves %d tokens, want about three quarters of the quota", got)
		}
	})
}

// After an expensive request, the rest of a quota is still there for cheap ones.
func TestExpensiveRequestLeavesRestOfQuota(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Set) {
		limit := quota("q", 1000, limiter.Month)
		limit.CostFrom = "json:usage"
		b := []limiter.Bucket{{Limit: limit, Key: "team"}}

		reserve(t.Context(), l, b).commitCost(600)
		for i := range 400 {
			d := reserve(t.Context(), l, b)
			if !d.Allowed {
				t.Fatalf("rejected after %d of the remaining 400 tokens", i)
			}
			d.commitCost(1)
		}

		if reserve(t.Context(), l, b).Allowed {
			t.Error("admitted more than the quota")
		}
	})
}

// Concurrent requests are admitted only as far as the remaining budget covers them.
func TestParallelRequestsCannotAllPass(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, fakeredis.New(t))
		limit := quota("q", 40_000, limiter.Month)
		limit.CostFrom = "json:usage"
		b := []limiter.Bucket{{Limit: limit, Key: "team", Cost: 700}}
		for i := range 42 {
			reserve(t.Context(), nodes[i%3], b).commitCost(700)
		}
		wait(time.Second)
		var passed atomic.Int64
		var all sync.WaitGroup
		for i := range 50 {
			all.Go(func() {
				if d := reserve(t.Context(), nodes[i%3], b); d.Allowed {
					passed.Add(1)
					time.Sleep(time.Second)
					d.commitCost(700)
				}
			})
		}
		all.Wait()
		if passed.Load() != 15 {
			t.Errorf("%d requests of 700 tokens passed with 10,600 tokens left, want 15", passed.Load())
		}
	})
}

// A client submits a job, polls for its result, and then submits many jobs at once.
func TestUnknownCostsDoNotLowerTheReservation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, fakeredis.New(t), 1)
		b := limiter.Bucket{Limit: quota("q", 30_000, limiter.Month), Key: "ann", Cost: 1}
		b.Limit.CostFrom = "header:X-Cost"

		reserve(t.Context(), l, []limiter.Bucket{b}).list[0].CommitCost(5000, true)
		for range 25 {
			reserve(t.Context(), l, []limiter.Bucket{b}).list[0].CommitCost(0, false)
		}

		if got := admitted(t, l, 40, b); got != 5 {
			t.Errorf("admitted %d parallel jobs, want 5", got)
		}
	})
}

func TestReservationIsSettledOnce(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Set) {
		b := []limiter.Bucket{{Limit: quota("q", 10, limiter.Day), Key: "ann"}}
		served := reserve(t.Context(), l, b)
		served.list[0].Commit()
		served.refund()

		var rejected []*reserved
		for range 5 {
			rejected = append(rejected, reserve(t.Context(), l, b))
		}
		wait(time.Millisecond)
		for _, r := range slices.Backward(rejected) {
			r.refund()
			r.refund()
			r.commitCost(3)
		}
		wait(time.Second)

		if got := admitted(t, l, 20, b...); got != 9 {
			t.Errorf("%d more requests were admitted, want 9", got)
		}
	})
}

// Another limit rejects a request that has taken the last token of a quota. The next request goes to another node.
func TestRefundOfQuotaIsSentAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		first := newWithoutProber(t, s, 1)
		second := newWithoutProber(t, s, 1)
		b := limiter.Bucket{Limit: quota("q", 1, limiter.Month), Key: "ann"}
		reserve(t.Context(), first, []limiter.Bucket{b}).refund()
		synctest.Wait()
		if admitted(t, second, 2, b) != 1 {
			t.Error("the other node does not admit exactly one request")
		}
	})
}

// An upstream that is down must not cause a call to Redis for each request.
func TestRefundOfUnreportedUsageNeedsNoCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		b := largeQuota()
		admitted(t, l, 1, b)

		before := s.Scripts()
		for range 100 {
			reserve(t.Context(), l, []limiter.Bucket{b}).refund()
		}
		wait(2 * time.Second)
		scripts := s.Scripts() - before

		if bill := billed(t, s, b.Limit, CurrentPeriod); scripts != 0 || bill != 1 {
			t.Errorf("Redis ran %d scripts and billed %d, want 0 and 1", scripts, bill)
		}
	})
}

// A stream of 300 tokens begins just before the end of a period, in which its caller has used 50,000.
func TestFinalPeriodNeverChanges(t *testing.T) {
	t.Parallel()
	type bills struct{ previous, current int }

	f := func(name string, finish func(*fakeredis.Server, *reserved), want bills) {
		t.Helper()
		for _, window := range []string{limiter.Day, limiter.Week, limiter.Month} {
			t.Run(name+"/"+window, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					b := limiter.Bucket{Limit: quota("q", 1_000_000, window), Key: "ann", Cost: 10, Plan: "pro"}
					b.Limit.CostFrom = "bytes"

					s := fakeredis.New(t)
					s.StepClock(PeriodAt(b.Limit, s.Now()).End.Sub(s.Now()) - 5*time.Second)
					node := newTest(t, s, 1)
					node.TrackLosses()

					reserve(t.Context(), node, []limiter.Bucket{b}).commitCost(50_000)
					finish(s, reserve(t.Context(), node, []limiter.Bucket{b}))
					wait(2 * time.Second)

					got := bills{billed(t, s, b.Limit, PreviousPeriod), billed(t, s, b.Limit, CurrentPeriod)}
					if got != want {
						t.Errorf("billed %+v, want %+v", got, want)
					}
					if plan := testutil.Must(newTest(t, s, 1).LastTerms(b)).Plan; got.current > 0 && plan != "pro" {
						t.Errorf("the current period has the plan %q, want pro", plan)
					}
					if len(node.estimates) > 0 {
						t.Errorf("the node still has the estimates %v", node.estimates)
					}
				})
			})
		}
	}

	// after lets the period end, and then skips some time.
	after := func(skipped time.Duration, settle func(*reserved)) func(*fakeredis.Server, *reserved) {
		return func(s *fakeredis.Server, stream *reserved) {
			wait(10 * time.Second)
			s.StepClock(skipped)
			wait(2 * time.Second)
			settle(stream)
		}
	}
	commit := func(stream *reserved) { stream.commitCost(300) }
	commitUnknown := func(stream *reserved) { stream.list[0].CommitCost(0, false) }

	f("still open", after(2*time.Hour, func(*reserved) {}), bills{50_000, 0})
	f("ends soon", after(10*time.Minute, commit), bills{50_300, 0})
	f("ends while provisional", after(45*time.Minute, commit), bills{50_000, 300})
	f("ends after the export", after(2*time.Hour, commit), bills{50_000, 300})
	f("has no cost", after(2*time.Hour, commitUnknown), bills{50_000, 10})
	f("is refunded", after(2*time.Hour, (*reserved).refund), bills{50_000, 0})

	// The period is final before the node can refund the estimate of 50,000.
	f("the clock jumps", func(s *fakeredis.Server, stream *reserved) {
		s.StepClock(2 * time.Hour)
		wait(2 * time.Second)
		stream.commitCost(80_000)
	}, bills{100_000, 30_000})
}

func TestLateStreamIsChargedInFullWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newTest(t, nil, 1)
		b := limiter.Bucket{Limit: quota("q", 1_000_000, limiter.Day), Key: "ann"}
		b.Limit.CostFrom = "bytes"

		reserve(t.Context(), node, []limiter.Bucket{b}).commitCost(40_000)
		stream := reserve(t.Context(), node, []limiter.Bucket{b})
		wait(25 * time.Hour)
		reserve(t.Context(), node, []limiter.Bucket{b}).commitCost(50_000)
		stream.commitCost(300)

		if got := testutil.Must(node.State(b)).Used; got != 50_300 {
			t.Errorf("used %d on the next day, want 50300", got)
		}
	})
}
