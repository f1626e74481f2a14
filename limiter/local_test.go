package limiter

import (
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9/logging"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the fake Redis's scripts allocate a lot, but the live heap is small
	logging.Disable()
	goleak.VerifyTestMain(m)
}

// perSecond returns a token bucket that refills rate tokens per second, and holds burst tokens.
func perSecond(id, scope string, rate, burst int) *Limit {
	return &Limit{ID: id, Scope: scope, Rate: rate, Capacity: burst, Period: time.Second}
}

// slowInterval is the emission interval of [slowRate].
const slowInterval = debt(time.Hour)

// slowRate returns a token bucket that refills no token during a test.
func slowRate(id string, burst int) *Limit {
	return &Limit{ID: id, Scope: ScopeUser, Rate: 1, Capacity: burst, Period: time.Duration(slowInterval)}
}

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_800_000_000, 0)) }

// newTest returns a limiter that is closed when the test ends.
func newTest(t testing.TB, change func(*Options)) *Limiter {
	t.Helper()
	var o Options
	if change != nil {
		change(&o)
	}
	l := New(o)
	if _, isBenchmark := t.(*testing.B); l.redis != nil && !isBenchmark {
		synctest.Wait() // the connections are ready
	}
	t.Cleanup(l.Close)
	return l
}

// admitted counts how many of n checks pass.
func admitted(t testing.TB, l *Limiter, n int, buckets ...Bucket) (count int) {
	for range n {
		if l.Check(t.Context(), slices.Clone(buckets), nil).Allowed {
			count++
		}
	}
	return count
}

// sameDecision compares everything but the duration. Limits are compared by value.
func sameDecision(t *testing.T, got, want Decision) {
	t.Helper()
	if limit := got.Limit; limit != nil && want.Limit != nil && *limit == *want.Limit {
		got.Limit = want.Limit
	}
	got.Took = 0
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestLocalShare(t *testing.T) {
	t.Parallel()

	type testCase struct {
		members    int
		minNodes   int
		requests   int
		wantAtOnce int
		wantLater  int // a second later
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.members, tc.minNodes), func(t *testing.T) {
			t.Helper()
			c := newClock()
			l := newTest(t, func(o *Options) {
				o.Now = c.Now
				o.Size = func() int { return tc.members }
				o.MinNodes = tc.minNodes
			})
			b := Bucket{Limit: perSecond("r", ScopeUser, 50, 100), Key: "ann"}
			if got := admitted(t, l, tc.requests, b); got != tc.wantAtOnce {
				t.Errorf("%d members, min %d: admitted %d of %d, want %d",
					tc.members, tc.minNodes, got, tc.requests, tc.wantAtOnce)
			}
			c.Advance(time.Second)
			if got := admitted(t, l, tc.requests, b); got != tc.wantLater {
				t.Errorf("%d members, min %d: a second later admitted %d of %d, want %d",
					tc.members, tc.minNodes, got, tc.requests, tc.wantLater)
			}
		})
	}

	f(testCase{members: 1, minNodes: 1, requests: 120, wantAtOnce: 100, wantLater: 50})
	f(testCase{members: 5, minNodes: 1, requests: 120, wantAtOnce: 20, wantLater: 10})
	f(testCase{members: 1, minNodes: 10, requests: 120, wantAtOnce: 10, wantLater: 5})
	f(testCase{members: 0, minNodes: 1, requests: 120, wantAtOnce: 100, wantLater: 50})

	// A share is never less than the cost of one request.
	f(testCase{members: 1000, minNodes: 1, requests: 120, wantAtOnce: 1, wantLater: 0})
}

func TestLocalDecision(t *testing.T) {
	t.Parallel()
	c := newClock()
	l := newTest(t, func(o *Options) { o.Now = c.Now })
	all := perSecond("all", ScopeGlobal, 1000, 3)
	user := perSecond("user", ScopeUser, 10, 10)
	ip := perSecond("ip", ScopeIP, 10, 5)
	b := []Bucket{{Limit: all}, {Limit: user, Key: "ann"}, {Limit: ip, Key: "::1"}}

	expect := func(want Decision) {
		t.Helper()
		sameDecision(t, l.Check(t.Context(), b, nil), want)
	}
	ms := time.Millisecond
	expect(Decision{Allowed: true, Limit: ip, Source: SourceLocal, Remaining: 4, ResetAfter: 100 * ms})
	expect(Decision{Allowed: true, Limit: ip, Source: SourceLocal, Remaining: 3, ResetAfter: 200 * ms})
	expect(Decision{Allowed: true, Limit: ip, Source: SourceLocal, Remaining: 2, ResetAfter: 300 * ms})
	expect(Decision{Limit: all, Source: SourceLocal, RetryAfter: ms, ResetAfter: 3 * ms})
	b[2].Cost = 4 // now two buckets deny, and the longer wait counts
	expect(Decision{Limit: ip, Source: SourceLocal, Remaining: 2, RetryAfter: 200 * ms, ResetAfter: 300 * ms})
	b = b[:1]
	c.Advance(3 * ms)
	expect(Decision{Allowed: true, Source: SourceLocal}) // decisions contain nothing about a global bucket
	b = nil
	expect(Decision{Allowed: true})
}

// combos runs a subtest for every combination of three buckets that are full or empty.
func combos(t *testing.T, test func(t *testing.T, full [3]bool)) {
	t.Helper()
	for i := range 8 {
		full := [3]bool{i&1 != 0, i&2 != 0, i&4 != 0}
		t.Run(testutil.CaseName(full), func(t *testing.T) { test(t, full) })
	}
}

func TestLocalDenialChargesNothing(t *testing.T) {
	t.Parallel()
	combos(t, func(t *testing.T, full [3]bool) { checkDenial(t, full, nil) })
}

// checkDenial empties the buckets that should not be full, checks all three at once, and then reads each
// bucket alone.
func checkDenial(t *testing.T, full [3]bool, change func(*Options)) {
	t.Helper()
	c := newClock()
	l := newTest(t, func(o *Options) {
		o.Now = c.Now
		if change != nil {
			change(o)
		}
	})
	var b []Bucket
	for i, scope := range []string{ScopeGlobal, ScopeUser, ScopeIP} {
		b = append(b, Bucket{Limit: perSecond(fmt.Sprint("combo", full, scope), scope, 1, 5), Key: "k"})
		if !full[i] {
			admitted(t, l, 5, b[i])
		}
	}
	want := full == [3]bool{true, true, true}
	if got := l.Check(t.Context(), b, nil); got.Allowed != want {
		t.Errorf("full %v: got %+v, want allowed %v", full, got, want)
	}
	for i := range b {
		left := 0
		if full[i] {
			left = 5
		}
		if want {
			left = 4
		}
		if got := admitted(t, l, 10, b[i]); got != left {
			t.Errorf("full %v: bucket %d then admits %d, want %d", full, i, got, left)
		}
	}
}

func TestLocalAdmitsAfterLimitChanges(t *testing.T) {
	t.Parallel()
	c := newClock()
	l := newTest(t, func(o *Options) { o.Now = c.Now })
	slow := &Limit{ID: "r", Scope: ScopeUser, Rate: 100, Capacity: 100, Period: time.Hour}
	admitted(t, l, 100, Bucket{Limit: slow, Key: "ann"})
	fast := perSecond("r", ScopeUser, 100, 100)
	d := l.Check(t.Context(), []Bucket{{Limit: fast, Key: "ann"}}, nil)
	if d.Allowed || d.RetryAfter != 10*time.Millisecond {
		t.Errorf("got %+v, want denied for 10ms", d)
	}
	c.Advance(time.Second)
	if got := admitted(t, l, 200, Bucket{Limit: fast, Key: "ann"}); got != 100 {
		t.Errorf("a second later admitted %d, want 100", got)
	}
}

func TestRetain(t *testing.T) {
	t.Parallel()
	c := newClock()
	l := newTest(t, func(o *Options) { o.Now = c.Now })
	keep := Bucket{Limit: perSecond("keep", ScopeUser, 1, 5), Key: "ann"}
	drop := Bucket{Limit: perSecond("drop", ScopeUser, 1, 5), Key: "ann"}
	admitted(t, l, 5, keep)
	admitted(t, l, 5, drop)
	l.Retain(map[string]bool{"keep": true})
	if got := admitted(t, l, 5, keep); got != 0 {
		t.Errorf("retained limit admits %d, want 0", got)
	}
	if got := admitted(t, l, 5, drop); got != 5 {
		t.Errorf("dropped limit admits %d, want 5 again", got)
	}
}

func TestConcurrentChecksAdmitExactly(t *testing.T) {
	t.Parallel()
	c := newClock()
	l := newTest(t, func(o *Options) { o.Now = c.Now })
	b := []Bucket{
		{Limit: perSecond("all", ScopeGlobal, 1, 100)},
		{Limit: perSecond("user", ScopeUser, 1, 1000), Key: "ann"},
		{Limit: perSecond("ip", ScopeIP, 1, 1000), Key: "::1"},
	}
	reversed := slices.Clone(b)
	slices.Reverse(reversed)
	var passed atomic.Int64
	var all sync.WaitGroup
	for i := range 16 {
		all.Go(func() {
			order := b
			if i%2 == 1 {
				order = reversed
			}
			passed.Add(int64(admitted(t, l, 50, order...)))
		})
	}
	all.Wait()
	if got := passed.Load(); got != 100 {
		t.Errorf("admitted %d, want 100", got)
	}
	if got := admitted(t, l, 1000, b[1]); got != 900 {
		t.Errorf("the user has %d left, want 900: denials are not charged", got)
	}
}

// Three nodes that lose Redis and each other together admit one limit. For a minute they use the last known
// number of members, after that min_nodes.
func TestFullPartitionAdmitsOneLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		b := Bucket{Limit: perSecond("r", ScopeUser, 30, 60), Key: "ann"}
		size := 3
		var nodes []*Limiter
		for range 3 {
			l := newWithoutProber(t, s, func(o *Options) { o.Size = func() int { return size } })
			l.Check(t.Context(), []Bucket{b}, nil)
			nodes = append(nodes, l)
		}
		for _, l := range nodes {
			outage(l)
		}
		size = 1
		total := 3
		const seconds = 120
		for range seconds {
			wait(time.Second)
			for _, l := range nodes {
				total += admitted(t, l, 40, b)
			}
		}
		if due := 60 + 30*seconds; total > due || total < due-90 {
			t.Errorf("three nodes alone admitted %d in %d s, want %d", total, seconds, due)
		}
	})
}
