package limiter

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func parallel(id string, requests int) *Limit {
	return &Limit{ID: id, Name: id, Scope: ScopeUser, Kind: Concurrency, Capacity: requests}
}

// reserved is a decision with the reservations of its request.
type reserved struct {
	Decision
	list []Reservation
}

func reserve(ctx context.Context, l *Limiter, buckets []Bucket) *reserved {
	r := &reserved{}
	r.Decision = l.Check(ctx, buckets, &r.list)
	return r
}

// commit ends a request that was served.
func (r *reserved) commit(cost func(from string) (int, bool)) {
	for i := range r.list {
		if from := r.list[i].Limit.CostFrom; from != "" {
			r.list[i].CommitCost(cost(from))
		} else {
			r.list[i].Commit()
		}
	}
}

// refund ends a request that was not served.
func (r *reserved) refund() {
	for i := range r.list {
		r.list[i].Refund()
	}
}

// free is for requests whose cost is known.
func free(string) (int, bool) { return 0, false }

func threeNodes(t *testing.T, s *FakeRedis) []*Limiter {
	t.Helper()
	var nodes []*Limiter
	for range 3 {
		nodes = append(nodes, newTest(t, func(o *Options) {
			s.Use(o)
			o.Size = func() int { return 3 }
		}))
	}
	return nodes
}

// Twelve clients that send all the time never have more than four requests in progress on three nodes.
func TestConcurrencyHoldsForCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, NewFakeRedis(t))
		b := []Bucket{{Limit: parallel("c", 4), Key: "ann"}}
		var current, most, passed atomic.Int64
		var all sync.WaitGroup
		for i := range 12 {
			all.Go(func() {
				for start := time.Now(); time.Since(start) < time.Second; {
					if d := reserve(t.Context(), nodes[i%3], slices.Clone(b)); d.Allowed {
						n := current.Add(1)
						most.Store(max(most.Load(), n))
						passed.Add(1)
						time.Sleep(10 * time.Millisecond)
						current.Add(-1)
						d.commit(free)
					}
					time.Sleep(time.Millisecond)
				}
			})
		}
		all.Wait()
		if most.Load() != 4 || passed.Load() < 300 {
			t.Errorf("at most %d at once, and %d in all; want 4, and nearly 400", most.Load(), passed.Load())
		}
	})
}

// A client that waits for each response is never rejected, although each request reaches another node.
func TestSequentialRequestsNeedOneSlot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, NewFakeRedis(t))
		b := []Bucket{{Limit: parallel("c", 1), Key: "ann"}}
		for i := range 1000 {
			d := reserve(t.Context(), nodes[i%3], slices.Clone(b))
			if !d.Allowed {
				t.Fatalf("request %d: got %+v", i, d)
			}
			d.commit(free)
		}
	})
}

// The slots of a killed node are free after 15 seconds. Those of requests that last longer are not.
func TestSlotsOfKilledNodeExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		killed, other := newWithoutProber(t, s, nil), newTest(t, s.Use) // the first one renews nothing
		limit := parallel("c", 2)
		b := []Bucket{{Limit: limit, Key: "ann"}}
		reserve(t.Context(), killed, b)
		long := reserve(t.Context(), other, b)
		if d := reserve(t.Context(), other, b); d.Allowed || d.RetryAfter != time.Second || d.Limit != limit {
			t.Errorf("the third request got %+v", d)
		}
		wait(14 * time.Second)
		if reserve(t.Context(), other, b).Allowed {
			t.Error("a slot is free too early")
		}
		wait(2 * time.Second)
		if d := reserve(t.Context(), other, b); !d.Allowed {
			t.Errorf("the slot of the killed node is still taken: %+v", d)
		}
		wait(time.Minute)
		if reserve(t.Context(), other, b).Allowed {
			t.Error("the slots of long requests have expired")
		}
		long.commit(free)
		synctest.Wait()
		if !reserve(t.Context(), other, b).Allowed {
			t.Error("the slot of an ended request is not free")
		}
	})
}

// If Redis answers too late, the slot is free after the next renewal at the latest.
func TestLateReplyKeepsNoSlot(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newTest(t, s.Use)
		b := []Bucket{{Limit: parallel("c", 1), Key: "ann"}}
		reserve(t.Context(), l, b).commit(free) // the client is connected
		release := s.HoldReplies()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		decision := make(chan *reserved)
		go func() { decision <- reserve(ctx, l, b) }()
		synctest.Wait() // Redis has the request
		cancel()
		d := <-decision
		if !d.Allowed || d.Source != SourceLocal {
			t.Fatalf("got %+v, want allowed by this node", d)
		}
		d.commit(free)
		release()
		wait(slotRenewal + time.Second)
		if got := l.Return(b[0], 0); got.Used != 0 {
			t.Errorf("%d slots are taken, want none", got.Used)
		}
	})
}

// Without Redis, each node admits its part, but at least one request.
func TestConcurrencyWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := func(capacity, want int) {
			t.Helper()
			l := newTest(t, func(o *Options) { o.Size = func() int { return 3 } })
			b := []Bucket{{Limit: parallel("c", capacity), Key: "ann"}}
			var held []*reserved
			for range 20 {
				if d := reserve(t.Context(), l, b); d.Allowed {
					held = append(held, d)
				}
			}
			if len(held) != want {
				t.Errorf("limit %d: one of three nodes admitted %d, want %d", capacity, len(held), want)
			}
			held[0].commit(free)
			if !reserve(t.Context(), l, b).Allowed {
				t.Errorf("limit %d: the slot of an ended request is not free", capacity)
			}
		}
		f(9, 3)
		f(4, 1)
		f(1, 1)
	})
}

// A request that another limit rejects takes no slot.
func TestRejectedRequestTakesNoSlot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, NewFakeRedis(t).Use)
		slots, one := Bucket{Limit: parallel("c", 3), Key: "ann"}, Bucket{Limit: perSecond("r", ScopeUser, 1, 1), Key: "ann"}
		first := reserve(t.Context(), l, []Bucket{slots, one})
		if d := reserve(t.Context(), l, []Bucket{slots, one}); d.Allowed || len(d.list) > 0 {
			t.Errorf("got %+v, want rejected", d)
		}
		if got := l.Return(slots, 0); got.Used != 1 {
			t.Errorf("%d slots are taken, want 1", got.Used)
		}
		first.commit(free)
	})
}

// The estimated cost is reserved, and replaced by the real one when the request ends.
func TestRealCostReplacesEstimate(t *testing.T) {
	t.Parallel()
	f := func(name string, limit *Limit) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			s := NewFakeRedis(t)
			l := newTest(t, s.Use)
			limit.CostFrom = "bytes"
			b := Bucket{Limit: limit, Key: "ann", Cost: 100}
			used := 0
			check := func(cost int, known bool, charged int) {
				t.Helper()
				d := reserve(t.Context(), l, []Bucket{b})
				if !d.Allowed {
					t.Fatalf("%s: got %+v", name, d)
				}
				d.commit(func(string) (int, bool) { return cost, known })
				used += charged
				if got := l.Return(b, 0); got.Used != used {
					t.Errorf("%s: %d used after a request of %d, want %d", name, got.Used, cost, used)
				}
			}
			check(0, false, 100)
			check(-5, true, 100)
			check(40, true, 40)
			check(300, true, 300)
			check(0, true, 0)
		})
	}
	f("quota", quota("q", 1000, Month))
	f("token bucket", &Limit{ID: "r", Scope: ScopeUser, Rate: 1000, Capacity: 1000, Period: 1000 * time.Hour})
}

// After an expensive request, the rest of a quota is still there for cheap ones.
func TestExpensiveRequestLeavesRestOfQuota(t *testing.T) {
	t.Parallel()
	f := func(name string, withRedis bool) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			var change func(*Options)
			if withRedis {
				change = NewFakeRedis(t).Use
			}
			l := newTest(t, change)
			limit := quota("q", 1000, Month)
			limit.CostFrom = "json:usage"
			b := []Bucket{{Limit: limit, Key: "team"}}
			reserve(t.Context(), l, b).commit(func(string) (int, bool) { return 600, true })
			for i := range 400 {
				d := reserve(t.Context(), l, b)
				if !d.Allowed {
					t.Fatalf("%s: rejected after %d of the remaining 400 tokens", name, i)
				}
				d.commit(func(string) (int, bool) { return 1, true })
			}
			if reserve(t.Context(), l, b).Allowed {
				t.Errorf("%s: admitted more than the quota", name)
			}
		})
	}
	f("with Redis", true)
	f("without Redis", false)
}

// Of many requests at the same time, only as many are admitted as the rest of a budget is enough for.
func TestParallelRequestsCannotAllPass(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, NewFakeRedis(t))
		limit := quota("q", 40_000, Month)
		limit.CostFrom = "json:usage"
		b := []Bucket{{Limit: limit, Key: "team", Cost: 700}}
		real := func(string) (int, bool) { return 700, true }
		for i := range 42 {
			reserve(t.Context(), nodes[i%3], slices.Clone(b)).commit(real)
		}
		wait(time.Second)
		var passed atomic.Int64
		var all sync.WaitGroup
		for i := range 50 {
			all.Go(func() {
				if d := reserve(t.Context(), nodes[i%3], slices.Clone(b)); d.Allowed {
					passed.Add(1)
					time.Sleep(time.Second)
					d.commit(real)
				}
			})
		}
		all.Wait()
		if passed.Load() != 15 {
			t.Errorf("%d requests of 700 tokens passed with 10,600 tokens left, want 15", passed.Load())
		}
	})
}

func TestClosestCallers(t *testing.T) {
	t.Parallel()
	l := newTest(t, func(o *Options) { o.Now = new(clock).now })
	limit := quota("q", 10, Day)
	for i := range 40 {
		admitted(t, l, i%11, Bucket{Limit: limit, Key: string(rune('A' + i))})
	}
	admitted(t, l, 9, Bucket{Limit: perSecond("global", ScopeGlobal, 1, 10)})
	all := l.Closest()
	if len(all) != maxClosest || all[0].Used != 1 || all[len(all)-1].Used < 0.5 {
		t.Fatalf("got %d callers: %+v", len(all), all)
	}
	if first := all[0]; first.Limit != limit || first.Key != string(rune('A'+10)) {
		t.Errorf("the first is %+v, want the key K", first)
	}
}

// withAndWithoutRedis runs a test in virtual time.
func withAndWithoutRedis(t *testing.T, test func(t *testing.T, l *Limiter)) {
	t.Helper()
	t.Run("local", func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, newTest(t, nil)) }) })
	t.Run("redis", func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, newTest(t, NewFakeRedis(t).Use)) }) })
}

func TestReservationIsSettledOnce(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Limiter) {
		for _, limit := range []*Limit{quota("quota", 10, Day), {ID: "rate", Scope: ScopeUser, Rate: 1, Capacity: 10, Period: time.Hour}} {
			b := Bucket{Limit: limit, Key: "ann"}
			served := reserve(t.Context(), l, []Bucket{b})
			served.commit(free)
			served.refund()
			var rejected []*reserved
			for range 5 {
				rejected = append(rejected, reserve(t.Context(), l, []Bucket{b}))
			}
			wait(time.Millisecond)
			for _, r := range slices.Backward(rejected) {
				r.refund()
				r.refund()
			}
			wait(time.Second)
			if got := admitted(t, l, 20, b); got != 9 {
				t.Errorf("%s: %d more requests were admitted, want 9", limit.ID, got)
			}
		}
	})
}

// A client holds reservations until the bucket is full again, and lets them be refunded during a burst.
func TestRefundReturnsNoRefilledTokens(t *testing.T) {
	t.Parallel()
	for _, early := range []int{0, 10} { // refunds that make the bucket full sooner than the later charges suggest
		withAndWithoutRedis(t, func(t *testing.T, l *Limiter) {
			b := Bucket{Limit: perSecond("global", ScopeGlobal, 10, 20)}
			var held []*reserved
			for range 20 {
				held = append(held, reserve(t.Context(), l, []Bucket{b}))
			}
			for _, r := range held[:early] {
				r.refund()
			}
			wait(time.Duration(20-early) * 100 * time.Millisecond)
			atOnce := admitted(t, l, 40, b)
			for _, r := range held[early:] {
				r.refund()
			}
			if atOnce += admitted(t, l, 40, b); atOnce != 20 {
				t.Errorf("after %d early refunds, %d requests were admitted at once, want the burst of 20", early, atOnce)
			}
		})
	}
}

// The same with requests that turn out to cost nothing.
func TestLowerCostReturnsNoRefilledTokens(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Limiter) {
		b := Bucket{Limit: perSecond("global", ScopeGlobal, 10, 20)}
		b.Limit.CostFrom = "header:X-Cost"
		var held []*reserved
		for range 20 {
			held = append(held, reserve(t.Context(), l, []Bucket{b}))
		}
		wait(3 * time.Second)
		atOnce := 0
		for _, r := range held {
			for range 25 {
				if reserve(t.Context(), l, []Bucket{b}).Allowed {
					atOnce++
				}
			}
			r.commit(func(string) (int, bool) { return 0, true })
		}
		if atOnce != 20 {
			t.Errorf("%d requests were admitted at once, want the burst of 20", atOnce)
		}
	})
}
