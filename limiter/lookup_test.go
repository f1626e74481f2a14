package limiter

import (
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-redis/redis_rate/v10"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Without Redis, an evicted bucket is a full one.
func TestLookupsEvictNoBucket(t *testing.T) {
	t.Parallel()
	l := newTest(t, func(o *Options) { o.Now = newClock().Now })
	l.store.max = 10
	limit := perSecond("r", ScopeUser, 1, 2)
	ann := Bucket{Limit: limit, Key: "ann"}

	admitted(t, l, 2, ann)
	for i := range 300 {
		testutil.Must(l.State(Bucket{Limit: limit, Key: strconv.Itoa(i)}))
	}

	if got := admitted(t, l, 2, ann); got != 0 || l.store.buckets.Len() != 1 {
		t.Errorf("admitted %d more requests with %d buckets, want 0 and 1", got, l.store.buckets.Len())
	}
}

// If Redis counted the node of a lookup, a sticky caller would get only a share in an outage.
func TestLookupOnAnotherNodeChangesNothingInRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		serving := newWithoutProber(t, s, nil)
		operated := newWithoutProber(t, s, nil)
		limit := &Limit{ID: "r", Scope: ScopeUser, Rate: 10, Capacity: 10, Period: time.Hour, Strict: true}
		admitted(t, serving, 3, Bucket{Limit: limit, Key: "ann"})
		before := s.Dump()

		for key, want := range map[string]int{"ann": 3, "unknown": 0} {
			if got := testutil.Must(operated.State(Bucket{Limit: limit, Key: key})).Used; got != want {
				t.Errorf("%s has used %d, want %d", key, got, want)
			}
		}

		if after := s.Dump(); after != before {
			t.Errorf("the lookups have changed Redis from\n%s\nto\n%s", before, after)
		}
	})
}

// Tokens that an operator refunds are available on all nodes, even on one that has cached the old state.
func TestRefund(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		a := newTest(t, s.Use)
		b := newTest(t, s.Use)
		bucket := Bucket{Limit: slowRate("r", 100), Key: "ann"}
		bucket.Limit.Strict = true
		admitted(t, a, 60, bucket)
		admitted(t, b, 40, bucket)

		if state := testutil.Must(a.Refund(bucket, 30)); state.Used != 70 || state.Remaining != 30 {
			t.Errorf("got %+v after 30 of 100 were returned", state)
		}
		wait(time.Second) // the cached denial has expired
		if got := admitted(t, b, 50, bucket); got != 30 {
			t.Errorf("the other node admits %d, want 30", got)
		}
		if got := admitted(t, a, 50, bucket); got != 0 {
			t.Errorf("then the first node admits %d, want 0", got)
		}
		if state := testutil.Must(a.Refund(bucket, 1000)); state.Used != 0 {
			t.Errorf("got %+v after all were returned", state)
		}
	})
}

// redis_rate can use a bucket after a refund. It does not see the refund, so it is stricter.
func TestRedisRateAfterRefund(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		b := Bucket{Limit: &Limit{ID: "r", Scope: ScopeUser, Rate: 100, Capacity: 100, Period: time.Hour}, Key: "ann"}
		admitted(t, l, 60, b)
		testutil.Must(l.Refund(b, 30))
		theirs := redis_rate.NewLimiter(s.Client(t))
		limit := redis_rate.Limit{Rate: 100, Burst: 100, Period: time.Hour}
		got, err := theirs.AllowN(t.Context(), "test:{r:ann}", limit, 10)
		if err != nil || got.Allowed != 10 || got.Remaining > 60 {
			t.Errorf("they get %+v, %v; want 10 allowed, and at most 60 left", got, err)
		}
		if state := testutil.Must(l.State(b)); state.Used != 40 {
			t.Errorf("then we see %+v, want 40 used", state)
		}
	})
}

// An operator refunds tokens on a node that has no Redis, and has never seen the caller.
func TestRefundDuringOutageFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		served := newWithoutProber(t, s, nil)
		operated := newWithoutProber(t, s, nil)
		b := Bucket{Limit: slowRate("r", 1000), Key: "ann", Cost: 900}
		admitted(t, served, 1, b)
		end := outage(operated)
		_, err := operated.Refund(b, 500)
		if !errors.Is(err, ErrUsageUnknown) {
			t.Errorf("got %v, want %v", err, ErrUsageUnknown)
		}
		end()
		operated.syncer.Sync(t.Context()) // a second later
		if got := testutil.Must(served.State(b)).Used; got != 900 {
			t.Errorf("%d tokens are used, want 900", got)
		}
	})
}

// An operator refunds a whole bucket. After a loss of data, the nodes that remember the old usage must not undo that.
func TestRefundSurvivesLossOfData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		served := newTest(t, s.Use)
		operated := newTest(t, s.Use)
		other := newTest(t, s.Use)
		b := Bucket{Limit: slowRate("r", 30), Key: "ann"}

		admitted(t, served, 30, b)
		testutil.Must(operated.Refund(b, 30))
		wait(2 * time.Second)
		s.FlushAll()
		wait(2 * time.Second)

		if got := admitted(t, other, 100, b); got != 30 {
			t.Errorf("admitted %d, want the 30 that were refunded", got)
		}
	})
}
