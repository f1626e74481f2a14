package limiter

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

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
