package limiter

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// slotLine is a service with some slots and a line in front of it.
type slotLine struct {
	t     *testing.T
	nodes []*Limiter
	limit *Limit

	mu         sync.Mutex
	all        sync.WaitGroup
	inProgress int
	most       int
	started    []int // numbers of the requests, in the order in which they have started
	rejected   []error
}

func newSlotLine(t *testing.T, slots int, maxWait time.Duration, nodes ...*Limiter) *slotLine {
	limit := parallel("gpu", slots)
	limit.Wait = maxWait
	return &slotLine{t: t, nodes: nodes, limit: limit}
}

// send lets a request wait for its slot, and use it for some time.
func (s *slotLine) send(ctx context.Context, number int, took time.Duration) {
	s.all.Go(func() {
		d := reserve(ctx, s.nodes[number%len(s.nodes)], []Bucket{{Limit: s.limit, Key: "ann"}})
		if !d.Allowed {
			s.note(func() { s.rejected = append(s.rejected, errors.New("full")) })
			return
		}
		defer d.commit(free)
		if d.Waiter != nil {
			if err := d.Waiter.Wait(ctx); err != nil {
				s.note(func() { s.rejected = append(s.rejected, err) })
				return
			}
		}
		s.note(func() {
			s.inProgress++
			s.most = max(s.most, s.inProgress)
			s.started = append(s.started, number)
		})
		time.Sleep(took)
		s.note(func() { s.inProgress-- })
	})
}

func (s *slotLine) note(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// sendMany sends requests of 100 ms, one each millisecond, and returns how long it takes until all have ended.
func (s *slotLine) sendMany(ctx context.Context, n int) time.Duration {
	start := time.Now()
	for i := range n {
		s.send(ctx, i, 100*time.Millisecond)
		wait(time.Millisecond)
	}
	s.all.Wait()
	return time.Since(start)
}

// Requests start in the order of their arrival, no slot is idle, and there are never more than allowed.
func TestSlotLine(t *testing.T) {
	t.Parallel()
	f := func(name string, atLeast, atMost time.Duration, nodes func(t *testing.T) []*Limiter) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSlotLine(t, 4, time.Minute, nodes(t)...)
				took := s.sendMany(t.Context(), 100)
				if s.most != 4 || len(s.started) != 100 || took < atLeast || took > atMost {
					t.Errorf("%d requests in %s, at most %d at once, %d rejected; want 100 in %s to %s, 4, 0", len(s.started), took, s.most, len(s.rejected), atLeast, atMost)
				}
				if !slices.IsSorted(s.started) {
					t.Errorf("the requests have started in the order %v", s.started)
				}
			})
		})
	}
	f("three nodes", 2500*time.Millisecond, 2510*time.Millisecond, func(t *testing.T) []*Limiter { return threeNodes(t, NewFakeRedis(t)) })
	f("one node without Redis", 2500*time.Millisecond, 2510*time.Millisecond, func(t *testing.T) []*Limiter { return []*Limiter{newTest(t, nil)} })
}

// A Redis user without the right to subscribe, or lost messages: slots change hands each second.
func TestSlotLineWithoutMessages(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		r.Replies(func(b []byte) ([]byte, bool) { return b, !bytes.Contains(b, []byte("start ")) })
		s := newSlotLine(t, 4, time.Minute, threeNodes(t, r)...)
		if took := s.sendMany(t.Context(), 40); s.most > 4 || len(s.started) != 40 || took > 12*time.Second {
			t.Errorf("%d requests in %s, at most %d at once; want 40 within 12 s, 4", len(s.started), took, s.most)
		}
	})
}

// Clients that leave, and requests that wait in vain, keep no place.
func TestLeavingTheSlotLine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSlotLine(t, 1, 5*time.Second, threeNodes(t, NewFakeRedis(t))...)
		s.send(t.Context(), 0, 2*time.Second)
		synctest.Wait()
		leaving, leave := context.WithCancel(t.Context())
		for i := range 30 {
			s.send(leaving, i, time.Hour)
		}
		wait(time.Millisecond)
		s.send(t.Context(), 31, 10*time.Second)
		wait(time.Millisecond)
		s.send(t.Context(), 32, time.Second)
		synctest.Wait()
		leave()
		start := time.Now()
		s.all.Wait()
		if !slices.Equal(s.started, []int{0, 31}) || !errors.Is(s.rejected[len(s.rejected)-1], ErrTooLong) || time.Since(start) > 12100*time.Millisecond {
			t.Errorf("requests %v have started within %s, the last error is %v; want 0 and 31 in 12 s, and that the other one has waited too long",
				s.started, time.Since(start), s.rejected[len(s.rejected)-1])
		}
	})
}

// A killed node cannot use the slots that its waiting requests get. Others use them soon.
func TestSlotLineOfKilledNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		killed := newWithoutProber(t, r, nil) // tells Redis nothing after the first call
		s := newSlotLine(t, 2, time.Minute, newTest(t, r.Use))
		s.send(t.Context(), 0, time.Second)
		s.send(t.Context(), 1, time.Second)
		synctest.Wait()
		for range 50 {
			reserve(t.Context(), killed, []Bucket{{Limit: s.limit, Key: "ann"}})
		}
		start := time.Now()
		s.send(t.Context(), 2, time.Second)
		s.all.Wait()
		if took := time.Since(start); took > 6*time.Second {
			t.Errorf("the last request has ended after %s, want at most 5 s of waiting", took)
		}
		wait(15 * time.Second)
		r.SetTime(r.Now())
		r.FastForward(15 * time.Second)
		if keys := slices.DeleteFunc(r.Keys(), func(key string) bool { return key == "rate:test:probes" }); len(keys) > 0 {
			t.Errorf("Redis still has %v", keys)
		}
	})
}

// The line moves soon if a killed node had all slots. Requests of a live node keep theirs for as long as they take.
func TestSlotsOfKilledNodeDoNotStopTheLine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		killed := newWithoutProber(t, r, nil)
		s := newSlotLine(t, 1, time.Minute, newTest(t, r.Use), newTest(t, r.Use))
		reserve(t.Context(), killed, []Bucket{{Limit: s.limit, Key: "ann"}})
		start := time.Now()
		s.send(t.Context(), 0, 20*time.Second)
		s.send(t.Context(), 1, 20*time.Second)
		s.all.Wait()
		if took := time.Since(start); took > 45*time.Second || s.most != 1 || len(s.started) != 2 {
			t.Errorf("%d requests in %s, %d at once; want 2 within 45 s, one after the other", len(s.started), took, s.most)
		}
	})
}

// comeAndLeave sends a request each 10 ms for some time. Each client leaves after 105 ms.
func (s *slotLine) comeAndLeave(d time.Duration) {
	for range d / (10 * time.Millisecond) {
		ctx, leave := context.WithCancel(s.t.Context())
		time.AfterFunc(105*time.Millisecond, leave)
		s.send(ctx, 0, time.Second)
		wait(10 * time.Millisecond)
	}
}

// A line can have another first request after each call of Redis. The node must still find the time to renew its slots.
func TestChangingLineDoesNotStopRenewals(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		l := newTest(t, r.Use)
		changing, other := newSlotLine(t, 1, time.Minute, l), newSlotLine(t, 1, time.Minute, l)
		other.limit.ID = "other"
		changing.send(t.Context(), 0, 10*time.Second)
		other.send(t.Context(), 0, 10*time.Second)
		synctest.Wait()
		r.Replies(func(b []byte) ([]byte, bool) {
			time.Sleep(20 * time.Millisecond)
			return b, true
		})
		changing.comeAndLeave(lineSlotTime + 2*lineRenewal)
		other.send(t.Context(), 1, time.Second)
		changing.all.Wait()
		if other.all.Wait(); other.most != 1 {
			t.Errorf("%d requests at once in another limit, want 1", other.most)
		}
	})
}

// Redis forgets the slots during an outage of three seconds. It must learn of them before it decides again, also if the node has many debts.
func TestSlotsAreRenewedBeforeAnOutageEnds(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		l := newTest(t, func(o *Options) {
			r.Use(o)
			o.Rand = func() float64 { return 0 } // the pause between two probes is openMin
		})
		s := newSlotLine(t, 1, time.Minute, l)
		s.send(t.Context(), 0, 20*time.Second)
		synctest.Wait()
		r.Requests(Lose)
		s.comeAndLeave(lineSlotTime)
		rate := perSecond("r", ScopeUser, 1, 100)
		for i := range 5 * debtorsPerCall {
			admitted(t, l, 1, Bucket{Limit: rate, Key: strconv.Itoa(i)})
		}
		r.Requests(nil)
		s.comeAndLeave(time.Second)
		if s.all.Wait(); s.most != 1 || l.Mode() != ModeRedis {
			t.Errorf("%d requests at once and mode %s, want 1 and Redis", s.most, l.Mode())
		}
	})
}

// Requests that wait are served during an outage and after it, also if Redis has lost its data.
func TestSlotLineDuringOutage(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		s := newSlotLine(t, 3, time.Minute, threeNodes(t, r)...)
		time.AfterFunc(time.Second, r.Kill)
		time.AfterFunc(3*time.Second, r.Start)
		if took := s.sendMany(t.Context(), 240); s.most > 5 || len(s.started) != 240 || took > 12*time.Second {
			t.Errorf("%d requests in %s, at most %d at once; want 240 within 12 s, 5: one node has all slots, and the others have their share", len(s.started), took, s.most)
		}
	})
}

// After an outage, Redis still has the place of a request that its node has let start alone. When it is the turn of that place, Redis must not
// count the request for a shorter time than before.
func TestSlotLineKnowsWhatHasStarted(t *testing.T) {
	WithFaults(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		s := newSlotLine(t, 2, time.Minute, newTest(t, r.Use))
		s.send(t.Context(), 0, 10500*time.Millisecond) // ends just after a renewal
		s.send(t.Context(), 1, 3*time.Second)
		wait(time.Millisecond)
		s.send(t.Context(), 2, 20*time.Second)
		wait(time.Second)
		r.Requests(Lose)
		wait(4 * time.Second)
		r.Requests(nil)
		wait(time.Second)
		for i := range 3 {
			s.send(t.Context(), 3+i, 10*time.Second)
		}
		if s.all.Wait(); s.most != 2 || len(s.started) != 6 {
			t.Errorf("%d requests have started, at most %d at once; want 6, 2", len(s.started), s.most)
		}
	})
}

// Nodes with Redis leave their share to one without, also when they let the next requests start.
func TestSlotLineBesideNodeWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := NewFakeRedis(t)
		l := newTest(t, func(o *Options) {
			r.Use(o)
			o.Size, o.MembersWithoutRedis = func() int { return 3 }, func() int { return 1 }
		})
		wait(2 * time.Second) // until it knows the others
		s := newSlotLine(t, 6, time.Minute, l)
		if s.sendMany(t.Context(), 40); s.most != 4 || len(s.started) != 40 {
			t.Errorf("%d requests have started, at most %d at once; want 40, and 4 of 6 slots", len(s.started), s.most)
		}
	})
}

// A reload also applies to the requests that wait already.
func TestSlotLineAfterReload(t *testing.T) {
	t.Parallel()
	f := func(name string, change func(*Limit), most int, atMost time.Duration) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSlotLine(t, 4, time.Minute, threeNodes(t, NewFakeRedis(t))...)
				for i := range 60 {
					s.send(t.Context(), i, 100*time.Millisecond)
				}
				wait(10 * time.Millisecond)
				changed := *s.limit
				change(&changed)
				s.limit = &changed
				for i := range 3 { // each node learns of the change
					s.send(t.Context(), i, 100*time.Millisecond)
				}
				wait(100 * time.Millisecond)
				s.note(func() { s.most = 0 })
				start := time.Now()
				if s.all.Wait(); s.most != most || time.Since(start) > atMost {
					t.Errorf("at most %d requests at once, the last one has ended after %s; want %d, at most %s", s.most, time.Since(start), most, atMost)
				}
			})
		})
	}
	f("fewer slots", func(l *Limit) { l.Capacity = 1 }, 1, 7*time.Second)
	f("no line", func(l *Limit) { l.Wait = 0 }, 4, 2*time.Second)
}

// A route disappears with a wrong configuration, and comes back with the old one.
func TestSlotLineOfRouteThatReturns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, nil)
		s := newSlotLine(t, 2, time.Minute, l)
		for i := range 40 {
			s.send(t.Context(), i, 100*time.Millisecond)
		}
		wait(150 * time.Millisecond)
		l.Retain(nil)
		for i := range 10 {
			s.send(t.Context(), 40+i, 100*time.Millisecond)
		}
		if s.all.Wait(); s.most != 2 || len(s.started) != 50 {
			t.Errorf("%d requests have started, at most %d at once; want 50, 2", len(s.started), s.most)
		}
	})
}

// A request that cannot get a slot in time is rejected at once.
func TestSlotLineIsFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSlotLine(t, 2, 10*time.Second, newTest(t, NewFakeRedis(t).Use))
		for i := range 4 {
			s.send(t.Context(), i, 1900*time.Millisecond)
		}
		s.all.Wait()
		synctest.Wait() // Redis knows that they have ended
		for i := range 20 {
			s.send(t.Context(), i, 1900*time.Millisecond)
		}
		synctest.Wait()
		if len(s.rejected) != 8 {
			t.Errorf("%d of 20 requests are rejected at once, want 8: 2 are in progress, and 10 can wait", len(s.rejected))
		}
		s.all.Wait()
		if len(s.started) != 4+12 {
			t.Errorf("%d requests have started, want 16", len(s.started))
		}
	})
}
