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
	withAndWithoutRedis(t, func(t *testing.T, node *Set) {
		const estimate, quota = 100, 1000
		limit := monthly(limiter.Limit{Capacity: quota, CostFrom: "header:X-Cost"})
		ann := limiter.Bucket{Key: "ann", Cost: estimate, Limit: limit}

		requests := []struct {
			cost        int
			isKnown     bool
			wantCharged int
		}{
			{isKnown: false, wantCharged: estimate},
			{cost: -5, isKnown: true, wantCharged: estimate}, // a negative cost counts as unknown
			{cost: 40, isKnown: true, wantCharged: 40},
			{cost: 300, isKnown: true, wantCharged: 300},
			{cost: 0, isKnown: true, wantCharged: 0},
			{cost: 5000, isKnown: true, wantCharged: quota}, // what an upstream reports is capped
		}
		wantUsed := 0
		for _, request := range requests {
			reserve(t, node, ann).reservations[0].CommitCost(request.cost, request.isKnown)

			wantUsed += request.wantCharged
			if got := testutil.Must(node.State(ann)).Used; got != wantUsed {
				t.Errorf("%d used after a request of %d, want %d", got, request.cost, wantUsed)
			}
		}
	})
}

// A stream can cost more than a whole quota, for example because it has lasted for three days.
func TestMeasuredCostIsChargedInFull(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, node *Set) {
		limit := daily(limiter.Limit{Capacity: 100_000, CostFrom: "bytes", IsCostMeasured: true})
		ann := limiter.Bucket{Key: "ann", Limit: limit}

		reserve(t, node, ann).commitCost(180_000)
		if got := testutil.Must(node.State(ann)).Used; got != 180_000 {
			t.Errorf("%d tokens are used, want 180000", got)
		}

		// Requests reserve the average of recent costs, in which the stream counts only as one whole quota. So after an
		// operator's reset, one cheap request is enough to lower the reservation by a quarter of the quota.
		testutil.Must(node.Refund(ann, limiter.MaxQuota))
		reserve(t, node, ann).commitCost(1)
		if got := reserve(t, node, ann).reservations[0].Cost(); got > 80_000 { // 75,001 and some slack
			t.Errorf("the next request reserves %d tokens, want about three quarters of the quota", got)
		}
	})
}

// After an expensive request, the rest of a quota is still there for cheap ones. A request reserves the average of the
// recent costs, which is 600 at first, but must not reserve more than is left.
func TestExpensiveRequestLeavesRestOfQuota(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, node *Set) {
		team := limiter.Bucket{Key: "team", Limit: monthly(limiter.Limit{Capacity: 1000, CostFrom: "json:usage"})}
		reserve(t, node, team).commitCost(600)

		for i := range 400 {
			request := reserve(t, node, team)
			if !request.Allowed {
				t.Fatalf("rejected after %d of the remaining 400 tokens", i)
			}
			request.commitCost(1)
		}

		if reserve(t, node, team).Allowed {
			t.Error("admitted more than the quota")
		}
	})
}

// With CostFrom, the real cost of a request is known only when it ends. So it reserves an estimate in Redis when it
// starts, and parallel requests on all nodes are admitted only as far as the rest of the quota covers these estimates.
func TestParallelRequestsCannotAllPass(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const cost = 700 // both the estimate and the real cost of each request
		nodes := startCluster(t, fakeredis.New(t), 3)
		limit := monthly(limiter.Limit{Capacity: 40_000, CostFrom: "json:usage"})
		team := limiter.Bucket{Key: "team", Cost: cost, Limit: limit}

		// After these requests, each node has a recent reply of Redis, and could be tempted to decide alone.
		for i := range 42 { // leaves 40,000 - 42 × 700 = 10,600
			reserve(t, nodes[i%3], team).commitCost(cost)
		}

		// 50 requests start at once, and none of them ends before all have been checked.
		var admitted atomic.Int64
		var clients sync.WaitGroup
		for i := range 50 {
			clients.Go(func() {
				if request := reserve(t, nodes[i%3], team); request.Allowed {
					admitted.Add(1)
					time.Sleep(time.Second)
					request.commitCost(cost)
				}
			})
		}
		clients.Wait()

		if got := admitted.Load(); got != 10_600/cost {
			t.Errorf("admitted %d of 50 parallel requests, want 15", got)
		}
	})
}

// A client submits an expensive job, polls for its result, and then submits many jobs at once. The polls report no
// cost. If they lowered the average that each request reserves, all jobs would pass.
func TestUnknownCostsDoNotLowerTheReservation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := startNode(t, fakeredis.New(t))
		limit := monthly(limiter.Limit{Capacity: 30_000, CostFrom: "header:X-Cost"})
		ann := limiter.Bucket{Key: "ann", Cost: 1, Limit: limit}

		reserve(t, node, ann).commitCost(5000)
		for range 25 {
			reserve(t, node, ann).commitUnknownCost() // is charged the base cost of 1
		}

		want := 5 // nearly 25,000 tokens are left, and each job reserves up to 5000
		if got := sendRequests(t, node, 40, ann); got != want {
			t.Errorf("admitted %d parallel jobs, want %d", got, want)
		}
	})
}

// Only the first commit or refund of a reservation has an effect.
func TestReservationIsSettledOnce(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, node *Set) {
		ann := limiter.Bucket{Key: "ann", Limit: daily(limiter.Limit{Capacity: 10})}

		served := reserve(t, node, ann)
		served.reservations[0].Commit()
		served.refund()

		// Five more requests are refunded, the newest first. The second refund and the cost must be ignored.
		var unserved []*openRequest
		for range 5 {
			unserved = append(unserved, reserve(t, node, ann))
		}
		synctest.Sleep(time.Millisecond)
		for _, request := range slices.Backward(unserved) {
			request.refund()
			request.refund()
			request.commitCost(3)
		}
		synctest.Sleep(time.Second) // Redis has the refunds after the next sync at the latest

		if got := sendRequests(t, node, 20, ann); got != 9 {
			t.Errorf("%d more requests were admitted, want 9: only the served request is charged", got)
		}
	})
}

// Another limit rejects a request that has taken the last token of a quota. The next request goes to another node,
// which must not tell the client to come back next month.
func TestRefundOfQuotaIsSentAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startManualNode(t, redis) // never syncs by itself
		otherNode := startManualNode(t, redis)
		ann := limiter.Bucket{Key: "ann", Limit: monthly(limiter.Limit{Capacity: 1})}

		reserve(t, node, ann).refund()
		synctest.Wait() // no time passes

		if got := sendRequests(t, otherNode, 2, ann); got != 1 {
			t.Errorf("the other node admits %d, want 1", got)
		}
	})
}

// While an upstream is down, each request is admitted by write-behind and then refunded. The two cancel out on the
// node, and must not cause a call to Redis.
func TestRefundOfUnreportedUsageNeedsNoCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := fakeredis.New(t)
		node := startNode(t, redis)
		ann := largeQuota()
		sendRequest(t, node, ann)
		scriptsBefore := redis.Scripts()

		for range 100 {
			reserve(t, node, ann).refund()
		}
		synctest.Sleep(2 * time.Second) // the node syncs once a second

		if got := redis.Scripts() - scriptsBefore; got != 0 {
			t.Errorf("Redis ran %d scripts, want none", got)
		}
		if got := billed(t, redis, ann.Limit, CurrentPeriod); got != 1 {
			t.Errorf("billed %d, want only the first request", got)
		}
	})
}

// A stream begins 5 s before the end of a period, in which its caller has used 50,000 tokens. If it ends within
// closeTime, which is half an hour, its cost goes to that period. Later it goes to the current one, because the old
// bill may have been sent. A period is listed as provisional for an hour.
func TestFinalPeriodNeverChanges(t *testing.T) {
	t.Parallel()
	costs := func(tokens int) func(*openRequest) {
		return func(stream *openRequest) { stream.commitCost(tokens) }
	}
	type bills struct{ previous, current int }

	tests := []struct {
		name       string
		after      time.Duration // from the end of the period until endStream
		clockJumps bool          // the node gets no time to sync just after the end of the period
		endStream  func(*openRequest)
		want       bills
	}{
		{name: "still open", after: 2 * time.Hour, endStream: func(*openRequest) {}, want: bills{50_000, 0}},
		{name: "ends soon", after: 10 * time.Minute, endStream: costs(300), want: bills{50_300, 0}},
		{name: "ends while provisional", after: 45 * time.Minute, endStream: costs(300), want: bills{50_000, 300}},
		{name: "ends after the export", after: 2 * time.Hour, endStream: costs(300), want: bills{50_000, 300}},
		{name: "is refunded", after: 2 * time.Hour, endStream: (*openRequest).refund, want: bills{50_000, 0}},
		{
			name:      "has no cost",
			after:     2 * time.Hour,
			endStream: (*openRequest).commitUnknownCost,
			want:      bills{previous: 50_000, current: 10}, // the base cost
		},
		{
			// The stream has reserved the caller's average of 50,000. The period is final before the node can refund
			// that, so the current one gets only the rest of the cost.
			name:       "the clock jumps",
			after:      2 * time.Hour,
			clockJumps: true,
			endStream:  costs(80_000),
			want:       bills{previous: 50_000 + 50_000, current: 80_000 - 50_000},
		},
	}
	for _, test := range tests {
		for _, window := range []string{limiter.Day, limiter.Week, limiter.Month} {
			t.Run(test.name+"/"+window, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					limit := quotaPer(window, limiter.Limit{Capacity: 1_000_000, CostFrom: "bytes"})
					ann := limiter.Bucket{Key: "ann", Cost: 10, Plan: "pro", Limit: limit}
					redis := fakeredis.New(t)
					stepToEndOfPeriod(redis, limit, 5*time.Second)
					node := startNode(t, redis)
					node.TrackLosses() // asks Redis every second, which also tells the node the time
					reserve(t, node, ann).commitCost(50_000)
					stream := reserve(t, node, ann)

					if !test.clockJumps {
						// The period ends, and the node refunds what the stream has reserved.
						synctest.Sleep(10 * time.Second)
					}
					redis.StepClock(test.after)
					synctest.Sleep(2 * time.Second) // the node learns the new time
					test.endStream(stream)
					synctest.Sleep(2 * time.Second)

					got := bills{billed(t, redis, limit, PreviousPeriod), billed(t, redis, limit, CurrentPeriod)}
					if got != test.want {
						t.Errorf("billed %+v, want %+v", got, test.want)
					}
					// A late cost is all that the current period has, so it must bring the plan along.
					plan := testutil.Must(startNode(t, redis).LastTerms(ann)).Plan
					if test.want.current > 0 && plan != "pro" {
						t.Errorf("the current period has the plan %q, want pro", plan)
					}
					// No reservation stays behind in memory, not even that of a stream that is still open.
					if len(node.estimates) > 0 {
						t.Errorf("the node still has the estimates %v", node.estimates)
					}
				})
			})
		}
	}
}

// A stream reserves the caller's average cost, and ends on the next day. Without Redis, nobody bills that reservation,
// so it must not be subtracted from what the new day is charged.
func TestLateStreamIsChargedInFullWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis()
		ann := limiter.Bucket{Key: "ann", Limit: daily(limiter.Limit{Capacity: 1_000_000, CostFrom: "bytes"})}
		reserve(t, node, ann).commitCost(40_000)
		stream := reserve(t, node, ann)

		synctest.Sleep(25 * time.Hour) // from midnight; a day is closed half an hour after its end
		reserve(t, node, ann).commitCost(50_000)
		stream.commitCost(300)

		if got := testutil.Must(node.State(ann)).Used; got != 50_000+300 {
			t.Errorf("used %d on the next day, want 50300", got)
		}
	})
}

// A strict quota reports the real cost of a request when that ends, so that a crash before the next sync loses nothing.
func TestStrictQuotaReportsARealCostAtOnce(t *testing.T) {
	t.Parallel()
	const estimate = 100

	tests := []struct {
		name     string
		isStrict bool
		realCost int

		wantInRedis, wantScripts int
	}{
		{name: "above the estimate", isStrict: true, realCost: 250, wantInRedis: 250, wantScripts: 1},
		{name: "below the estimate", isStrict: true, realCost: 40, wantInRedis: 40, wantScripts: 1},
		{name: "equal to the estimate", isStrict: true, realCost: estimate, wantInRedis: estimate, wantScripts: 0},
		{name: "not strict", isStrict: false, realCost: 250, wantInRedis: estimate, wantScripts: 0},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := fakeredis.New(t)
				node := startManualNode(t, redis) // never syncs
				limit := monthly(limiter.Limit{Capacity: 1000, CostFrom: "bytes", Strict: test.isStrict})
				ann := limiter.Bucket{Key: "ann", Cost: estimate, Limit: limit}
				request := reserve(t, node, ann)
				scriptsBefore := redis.Scripts()

				request.commitCost(test.realCost)
				synctest.Wait()

				if got := redis.Scripts() - scriptsBefore; got != test.wantScripts {
					t.Errorf("the real cost took %d scripts, want %d", got, test.wantScripts)
				}
				if got := usedInRedis(t, redis, ann); got != test.wantInRedis {
					t.Errorf("Redis has %d tokens, want %d", got, test.wantInRedis)
				}
			})
		})
	}
}
