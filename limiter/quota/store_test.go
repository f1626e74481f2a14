package quota

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A client that floods a limit with keys evicts other clients' buckets. Their usage must stay exact.
func TestEvictedQuotaLosesNoTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		l.max = 20
		limit := quota("q", 1000, limiter.Day)
		used := 0
		for i := range 40 {
			used += admitted(t, l, 1, limiter.Bucket{Limit: limit, Key: "ann"})
			for j := range 30 {
				admitted(t, l, 1, limiter.Bucket{Limit: limit, Key: fmt.Sprint(i, " ", j)})
			}
			wait(time.Second)
		}
		wait(time.Minute)
		if left := leftInRedis(t, s, limiter.Bucket{Limit: limit, Key: "ann"}); left != 1000-used {
			t.Errorf("%d tokens left after %d requests, want %d", left, used, 1000-used)
		}
	})
}

// A reload can remove a quota, and the next one can bring it back. Its usage must stay exact.
func TestRemovedQuotaLosesNoTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		bucket := limiter.Bucket{Limit: quota("q", 100_000, limiter.Day), Key: "ann"}
		used := admitted(t, l, 800, bucket)

		l.Retain(nil)
		wait(time.Minute)

		if left := leftInRedis(t, s, bucket); left != 100_000-used {
			t.Errorf("%d tokens left after %d requests, want %d", left, used, 100_000-used)
		}
	})
}

// Redis runs a report, but its reply is lost. Meanwhile, other callers evict the bucket, and the caller returns.
func TestEvictedQuotaIsBilledOnceAfterALostReply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		l.max = 1
		ann := largeQuota()
		bob := limiter.Bucket{Limit: ann.Limit, Key: "bob"}

		served := admitted(t, l, 100, ann)
		report := startSync(l)
		runInRedis(t, l, report)

		wait(time.Millisecond)
		served += admitted(t, l, 10, bob)
		served += admitted(t, l, 10, ann)

		l.complete(report, []reply{{err: os.ErrDeadlineExceeded}})
		l.syncer.Sync(t.Context())

		if got := billed(t, s, ann.Limit, CurrentPeriod); got != served {
			t.Errorf("billed %d for %d requests", got, served)
		}
	})
}

// Otherwise the node would keep the counter for good, and warn of lost usage that it has already recorded as dropped.
func TestEvictedCounterIsNoLongerFailing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newWithoutProber(t, fakeredis.New(t), 1)
		admitted(t, l, 100, largeQuota())

		report := startSync(l)
		counter := report.items[0].counter
		l.complete(report, []reply{{err: os.ErrDeadlineExceeded}})
		if len(l.failingPeriods()) != 1 {
			t.Fatal("the failed call has left no failing period")
		}

		l.mu.Lock()
		l.noteEvictionLocked(counter)
		l.mu.Unlock()

		if periods := l.failingPeriods(); len(periods) != 0 {
			t.Errorf("the periods %v are still failing", periods)
		}
	})
}

func TestQuotasHoldWithMoreCallersThanBuckets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const callers, size = 5, 300
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		l.max = 2
		limit := quota("q", size, limiter.Month)

		served := 0
		for i := range callers * size / 2 {
			served += admitted(t, l, 3, limiter.Bucket{Limit: limit, Key: strconv.Itoa(i % callers)})
		}
		wait(2 * time.Second)

		if bill := billed(t, s, limit, CurrentPeriod); served != callers*size || bill != served {
			t.Errorf("admitted %d and billed %d, want %d", served, bill, callers*size)
		}

		// The counters that were kept for their usage are evicted when further callers arrive.
		for i := range callers {
			admitted(t, l, 1, limiter.Bucket{Limit: limit, Key: fmt.Sprint("new", i)})
		}
		if got := l.counters.Len(); got != l.max {
			t.Errorf("the node has %d counters after their sync, want %d", got, l.max)
		}
	})
}

// A request outlasts its bucket, and ends after the caller's next request has created another one.
func TestRealCostsSurviveTheEvictionOfTheirBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		b := largeQuota()
		b.Limit.CostFrom = "bytes"

		var running []limiter.Reservation
		for range 3 {
			l.Check(t.Context(), []limiter.Bucket{b}, &running)
			l.Retain(nil)
			wait(time.Millisecond)
		}
		for i := range running {
			running[i].CommitCost(100, true)
		}
		wait(2 * time.Second)

		if got := billed(t, s, b.Limit, CurrentPeriod); got != 300 {
			t.Errorf("billed %d, want 300", got)
		}
	})
}

// A pass over all buckets lets checks run, which add and evict buckets meanwhile.
func TestChecksRunDuringAPassOverAllBuckets(t *testing.T) {
	t.Parallel()
	l := newTest(t, nil, 1)
	l.max = 1024
	limit := quota("q", 10, limiter.Day)
	fill := func(prefix string) {
		for i := range l.max {
			admitted(t, l, 1, limiter.Bucket{Limit: limit, Key: prefix + strconv.Itoa(i)})
		}
	}
	fill("old")
	var checks sync.WaitGroup
	checks.Go(func() { fill("new") })
	l.Retain(nil)
	checks.Wait()

	for b := range l.counters.All() {
		if strings.Contains(b.key, "old") {
			t.Fatalf("the store still has %s", b.key)
		}
	}
}

// The second quota of a request must not evict the counter of the first, which has no usage yet.
func TestRequestKeepsAllOfItsCounters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		l.max = 1
		daily := limiter.Bucket{Limit: quota("daily", 1000, limiter.Day), Key: "ann"}
		monthly := limiter.Bucket{Limit: quota("monthly", 1000, limiter.Month), Key: "ann"}

		end := outage(l)
		served := admitted(t, l, 10, daily, monthly)
		end()

		if left := leftInRedis(t, s, daily) + leftInRedis(t, s, monthly); served != 10 || left != 2*990 {
			t.Errorf("admitted %d, and %d tokens are left; want 10 and twice 990", served, left)
		}
	})
}

func TestStoreIsBoundedInAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newWithoutProber(t, fakeredis.New(t), 1)
		limit := quota("q", 1000, limiter.Month)

		outage(l)
		for i := range maxCountersInOutage + 1000 {
			admitted(t, l, 1, limiter.Bucket{Limit: limit, Key: strconv.Itoa(i)})
		}

		if l.counters.Len() != maxCountersInOutage || len(l.dirty) != maxCountersInOutage {
			t.Errorf("got %d counters, of which %d are dirty; want %d",
				l.counters.Len(), len(l.dirty), maxCountersInOutage)
		}
	})
}

// Without Redis, an evicted counter is an unused quota.
func TestNeitherFloodsNorLookupsEvictACounter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, nil, 1)
		l.max = 10
		ann := limiter.Bucket{Limit: quota("q", 2, limiter.Month), Key: "ann"}
		flooded := quota("flooded", 2, limiter.Month)
		admitted(t, l, 2, ann)

		for i := range 300 {
			unknown := limiter.Bucket{Limit: ann.Limit, Key: strconv.Itoa(i)}
			testutil.Must(l.State(unknown))
			testutil.Must(l.LastTerms(unknown))
			l.IsUsedUp([]limiter.Bucket{unknown})
			admitted(t, l, 1, limiter.Bucket{Limit: flooded, Key: strconv.Itoa(i)})
		}

		if got := admitted(t, l, 2, ann); got != 0 || l.counters.Len() != l.max {
			t.Errorf("admitted %d more requests with %d counters, want 0 and %d", got, l.counters.Len(), l.max)
		}
	})
}

// Without Redis, an evicted counter gives its caller a new quota.
func TestCountersOfOldPeriodsAreEvictedFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const callers = 500
		node := newTest(t, nil, 1)
		node.max = 6553
		limit := quota("q", 1, limiter.Day)

		wait(time.Hour)
		for day := range 30 {
			served := 0
			for i := range 2 * callers {
				served += admitted(t, node, 1, limiter.Bucket{Limit: limit, Key: strconv.Itoa(i % callers)})
			}
			if served != callers {
				t.Fatalf("day %d: served %d requests, want one for each of %d callers", day, served, callers)
			}
			wait(24 * time.Hour)
		}
	})
}
