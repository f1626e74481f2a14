package limiter

import (
	"math"
	"testing"
	"testing/synctest"
	"time"
)

// Usage shows the emptiest bucket and tracks its refill without calling Redis.
func TestUsage(t *testing.T) {
	t.Parallel()
	c := newClock()
	l := newTest(t, func(o *Options) { o.Now = c.Now })
	limit := perSecond("u", ScopeUser, 10, 20)
	expect := func(wantUsed float64, wantDenied uint64) {
		t.Helper()
		if u := l.Usage()["u"]; math.Abs(u.Used-wantUsed) > 0.001 || u.Denied != wantDenied {
			t.Errorf("used %.3f, denied %d; want %.3f, %d", u.Used, u.Denied, wantUsed, wantDenied)
		}
	}
	expect(0, 0)
	admitted(t, l, 5, Bucket{Limit: limit, Key: "a"})
	expect(0.25, 0)
	admitted(t, l, 2, Bucket{Limit: limit, Key: "b"}) // a fuller bucket changes nothing
	expect(0.25, 0)
	admitted(t, l, 18, Bucket{Limit: limit, Key: "a"})
	expect(1, 3)
	c.Advance(time.Second)
	expect(0.5, 3)
	c.Advance(time.Minute)
	expect(0, 3)

	// A changed limit under the same name starts with a full bucket. The number of denied requests is kept.
	admitted(t, l, 1, Bucket{Limit: perSecond("u", ScopeUser, 1, 4), Key: "a"})
	expect(0.25, 3)
	l.Retain(map[string]bool{})
	expect(0, 0)
}

// Usage is the same for buckets in Redis and for leased tokens.
func TestUsageWithRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		limit := perSecond("g", ScopeGlobal, 1, 10)
		passed := admitted(t, l, 30, Bucket{Limit: limit})
		u := l.Usage()["g"]
		if u.Used < 0.85 || u.Used > 1 || u.Denied != uint64(30-passed) {
			t.Errorf("used %.3f, denied %d after %d of 30 passed", u.Used, u.Denied, passed)
		}
		decisions := l.Decisions()
		if decisions["redis"] == 0 || decisions["local"] != 0 {
			t.Errorf("decisions are %v", decisions)
		}
		var sum uint64
		for _, n := range decisions {
			sum += n
		}
		if sum != 30 {
			t.Errorf("%d decisions for 30 checks: %v", sum, decisions)
		}
	})
}
