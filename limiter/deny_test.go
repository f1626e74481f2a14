package limiter

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// Requests to an empty bucket cost one Redis call per refilled token, however many there are.
func TestDenialsCostRedisNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTestNode(t)
		limit := perSecond("r", ScopeIP, 10, 10)
		b := Bucket{Limit: limit, Key: "::1"}
		admitted(t, c.limiter, 10, b)
		before := c.calls()
		passed := c.offer(t, time.Second, 5000, b)
		if passed < 9 || passed > 10 {
			t.Errorf("admitted %d in a second, want 10", passed)
		}
		if calls := c.calls() - before; calls > 25 {
			t.Errorf("5000 requests cost %v calls, want at most 2 per token", calls)
		}
	})
}

// While a denial is cached, Redis would deny the request as well.
func TestRememberedDenialsMatchRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l, oracle := newTest(t, s.Use), newTest(t, s.Use)
		limit := perSecond("r", ScopeUser, 7, 4)
		limit.Strict = true
		believed := 0
		for i := range 400 {
			b := []Bucket{{Limit: limit, Key: "ann", Cost: 1 + i%3}}
			d := l.Check(t.Context(), b, nil)
			if d.Source == SourceDeny {
				believed++
				oracle.Retain(nil) // it must ask Redis
				if o := oracle.Check(t.Context(), b, nil); o.Allowed || (o.RetryAfter-d.RetryAfter).Abs() > time.Millisecond {
					t.Fatalf("request %d: denied for %s without a Redis call, but Redis returns %+v", i, d.RetryAfter, o)
				}
			}
			wait(11 * time.Millisecond)
		}
		if believed < 100 {
			t.Errorf("only %d denials were remembered", believed)
		}
	})
}

// The deny cache applies to any cost, but not to a changed limit.
func TestDenyCacheIsValidForOneLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, NewFakeRedis(t).Use)
		limit := perSecond("r", ScopeUser, 1, 5)
		expect := func(limit *Limit, cost int, allowed bool, source Source) {
			t.Helper()
			if d := l.Check(t.Context(), []Bucket{{Limit: limit, Key: "ann", Cost: cost}}, nil); d.Allowed != allowed || d.Source != source {
				t.Errorf("cost %d: got %+v, want allowed %v by %s", cost, d, allowed, source)
			}
		}
		expect(limit, 4, true, SourceRedis)
		expect(limit, 4, false, SourceDeny)
		expect(limit, 1, true, SourceRedis)
		expect(limit, 1, false, SourceDeny)
		raised := *limit
		raised.Capacity = 100
		expect(&raised, 4, true, SourceRedis)
		same := raised
		expect(&same, 97, false, SourceDeny)
	})
}

// A client that waits for the time in Retry-After is admitted, whether Redis or the node has denied it.
func TestClientIsAdmittedAfterRetryAfter(t *testing.T) {
	t.Parallel()
	f := func(limit *Limit, cost int) {
		t.Helper()
		t.Run(testutil.CaseName(limit.Scope, limit.Rate, limit.Period, cost), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				s := NewFakeRedis(t)
				l := newTest(t, s.Use)
				b := []Bucket{{Limit: limit, Key: "ann", Cost: cost}}
				for round := range 50 {
					d := l.Check(t.Context(), b, nil)
					for i := 0; d.Allowed; i++ {
						if d = l.Check(t.Context(), b, nil); i > 1000 {
							t.Fatal("nothing is denied")
						}
					}
					if round%2 == 0 { // use a cached denial, or a lease on hold
						wait(time.Millisecond)
						d = l.Check(t.Context(), b, nil)
					}
					wait(d.RetryAfter)
					if again := l.Check(t.Context(), b, nil); !again.Allowed {
						t.Fatalf("%+v, cost %d: has to wait for %s, by %s, but then got %+v", *limit, cost, d.RetryAfter, d.Source, again)
					}
				}
			})
		})
	}
	f(perSecond("a", ScopeUser, 10, 10), 1)
	f(perSecond("b", ScopeUser, 3, 7), 5)
	f(perSecond("c", ScopeUser, 1000, 1000), 1)
	f(&Limit{ID: "d", Scope: ScopeUser, Rate: 7, Capacity: 1, Period: time.Minute}, 1)
	f(&Limit{ID: "e", Scope: ScopeGlobal, Rate: 1000, Capacity: 1000, Period: time.Second}, 1)
}
