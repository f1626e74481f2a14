package semaphore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// service simulates an upstream behind a concurrency limit with a queue.
type service struct {
	t     *testing.T
	nodes []*Set
	limit *limiter.Limit

	mu         sync.Mutex
	all        sync.WaitGroup
	inProgress int
	most       int
	started    []int // numbers of the requests, in the order in which they have started
	rejected   []error
}

func newService(t *testing.T, permits int, maxWait time.Duration, nodes ...*Set) *service {
	limit := parallel("gpu", permits)
	limit.Wait = maxWait
	return &service{t: t, nodes: nodes, limit: limit}
}

// send starts a request that waits for a permit and holds it for a given time.
func (s *service) send(ctx context.Context, number int, took time.Duration) {
	s.all.Go(func() {
		d := acquire(ctx, s.nodes[number%len(s.nodes)], limiter.Bucket{Limit: s.limit, Key: "ann"})
		if !d.Allowed {
			s.note(func() { s.rejected = append(s.rejected, errors.New("full")) })
			return
		}
		defer d.release()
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

func (s *service) note(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// sendMany sends requests of 100 ms, one each millisecond, and returns how long it takes until all have ended.
func (s *service) sendMany(ctx context.Context, n int) time.Duration {
	start := time.Now()
	for i := range n {
		s.send(ctx, i, 100*time.Millisecond)
		wait(time.Millisecond)
	}
	s.all.Wait()
	return time.Since(start)
}

// Requests start in order of arrival, no permit is idle, and the limit is never exceeded.
func TestQueue(t *testing.T) {
	t.Parallel()

	type testCase struct {
		atLeast time.Duration // for all requests together
		atMost  time.Duration
		nodes   func(t *testing.T) []*Set
	}
	f := func(name string, tc testCase) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newService(t, 4, time.Minute, tc.nodes(t)...)
				took := s.sendMany(t.Context(), 100)
				if s.most != 4 || len(s.started) != 100 || took < tc.atLeast || took > tc.atMost {
					t.Errorf("%d requests in %s, at most %d at once, %d rejected; want 100 in %s to %s, 4, 0",
						len(s.started), took, s.most, len(s.rejected), tc.atLeast, tc.atMost)
				}
				if !slices.IsSorted(s.started) {
					t.Errorf("the requests have started in the order %v", s.started)
				}
			})
		})
	}

	f("three nodes", testCase{
		atLeast: 2500 * time.Millisecond,
		atMost:  2510 * time.Millisecond,
		nodes:   func(t *testing.T) []*Set { return threeNodes(t, fakeredis.New(t)) },
	})
	f("one node without Redis", testCase{
		atLeast: 2500 * time.Millisecond,
		atMost:  2510 * time.Millisecond,
		nodes:   func(t *testing.T) []*Set { return []*Set{newTest(t, nil)} },
	})
}

// If the Redis user may not subscribe or messages are lost, permits are still handed over once a second.
func TestQueueWithoutMessages(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		r.Replies(func(b []byte) ([]byte, bool) { return b, !bytes.Contains(b, []byte("message")) })
		s := newService(t, 4, time.Minute, threeNodes(t, r)...)
		if took := s.sendMany(t.Context(), 40); s.most > 4 || len(s.started) != 40 || took > 12*time.Second {
			t.Errorf("%d requests in %s, at most %d at once; want 40 within 12 s, 4", len(s.started), took, s.most)
		}
	})
}

// Requests that are canceled or time out give up their position in the queue.
func TestLeavingTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, 1, 5*time.Second, threeNodes(t, fakeredis.New(t))...)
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
		if !slices.Equal(s.started, []int{0, 31}) ||
			!errors.Is(s.rejected[len(s.rejected)-1], limiter.ErrTooLong) ||
			time.Since(start) > 12100*time.Millisecond {
			t.Errorf("requests %v have started within %s, the last error is %v; "+
				"want 0 and 31 in 12 s, and that the other one has waited too long",
				s.started, time.Since(start), s.rejected[len(s.rejected)-1])
		}
	})
}

// Permits granted to the queued requests of a killed node soon go to other requests.
func TestQueueOfKilledNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := fakeredis.New(t)
		killed := newKilled(t, r) // tells Redis nothing after the first call
		s := newService(t, 2, time.Minute, newTest(t, use(r)))
		s.send(t.Context(), 0, time.Second)
		s.send(t.Context(), 1, time.Second)
		synctest.Wait()
		for range 50 {
			acquire(t.Context(), killed, limiter.Bucket{Limit: s.limit, Key: "ann"})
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

		isProbe := func(key string) bool { return strings.HasPrefix(key, "rate:test:probes") }
		keys := slices.DeleteFunc(r.Keys(), isProbe)
		if len(keys) > 0 {
			t.Errorf("Redis still has %v", keys)
		}
	})
}

// The queue soon moves again if a killed node held all permits. Requests on a live node keep theirs until they end.
func TestPermitsOfKilledNodeDoNotStopTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := fakeredis.New(t)
		killed := newKilled(t, r)
		s := newService(t, 1, time.Minute, newTest(t, use(r)), newTest(t, use(r)))
		acquire(t.Context(), killed, limiter.Bucket{Limit: s.limit, Key: "ann"})
		start := time.Now()
		s.send(t.Context(), 0, 20*time.Second)
		s.send(t.Context(), 1, 20*time.Second)
		s.all.Wait()
		if took := time.Since(start); took > 45*time.Second || s.most != 1 || len(s.started) != 2 {
			t.Errorf("%d requests in %s, %d at once; want 2 within 45 s, one after the other",
				len(s.started), took, s.most)
		}
	})
}

// comeAndLeave sends a request every 10 ms for a given time. Each client disconnects after 105 ms.
func (s *service) comeAndLeave(d time.Duration) {
	for range d / (10 * time.Millisecond) {
		ctx, leave := context.WithCancel(s.t.Context())
		time.AfterFunc(105*time.Millisecond, leave)
		s.send(ctx, 0, time.Second)
		wait(10 * time.Millisecond)
	}
}

// The head of a queue can change after every Redis call. That must not starve the renewal of the node's permits.
func TestChangingQueueDoesNotStopRenewals(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		l := newTest(t, use(r))
		changing := newService(t, 1, time.Minute, l)
		other := newService(t, 1, time.Minute, l)
		other.limit.ID = "other"
		changing.send(t.Context(), 0, 10*time.Second)
		other.send(t.Context(), 0, 10*time.Second)
		synctest.Wait()
		r.Replies(func(b []byte) ([]byte, bool) {
			time.Sleep(20 * time.Millisecond)
			return b, true
		})
		changing.comeAndLeave(queueTTL + 2*queueRenewal)
		other.send(t.Context(), 1, time.Second)
		changing.all.Wait()
		other.all.Wait()
		if other.most != 1 {
			t.Errorf("%d requests at once in another limit, want 1", other.most)
		}
	})
}

// The permits expire in Redis during a three-second outage. They must be restored before Redis decides again, even if
// the node has a lot of unsynced usage.
func TestPermitsAreRenewedBeforeAnOutageEnds(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		l := newTest(t, func(o *limiter.Options) {
			use(r)(o)
			o.Rand = func() float64 { return 0 } // the shortest backoff
		})
		s := newService(t, 1, time.Minute, l)
		s.send(t.Context(), 0, 20*time.Second)
		synctest.Wait()
		r.Requests(fakeredis.Lose)
		s.comeAndLeave(queueTTL)
		rate := &limiter.Limit{ID: "r", Scope: limiter.ScopeUser, Rate: 1, Capacity: 100, Period: time.Second}
		for i := range 320 {
			l.limiter.Check(t.Context(), []limiter.Bucket{{Limit: rate, Key: strconv.Itoa(i)}}, nil)
		}
		r.Requests(nil)
		s.comeAndLeave(time.Second)
		s.all.Wait()
		if s.most != 1 || l.limiter.Mode() != limiter.ModeRedis {
			t.Errorf("%d requests at once and mode %s, want 1 and Redis", s.most, l.limiter.Mode())
		}
	})
}

// Queued requests are served during and after an outage, even if Redis has lost its data.
func TestQueueDuringOutage(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		s := newService(t, 3, time.Minute, threeNodes(t, r)...)
		time.AfterFunc(time.Second, r.Kill)
		time.AfterFunc(3*time.Second, r.Start)
		if took := s.sendMany(t.Context(), 240); s.most > 5 || len(s.started) != 240 || took > 12*time.Second {
			t.Errorf("%d requests in %s, at most %d at once; want 240 within 12 s, 5: "+
				"one node has all permits, and the others have their share",
				len(s.started), took, s.most)
		}
	})
}

// After an outage, Redis still has the queue entry of a request that its node has started locally. When that entry
// reaches the head of the queue, Redis must not shorten the lifetime of the request's permit.
func TestQueueKnowsWhatHasStarted(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		s := newService(t, 2, time.Minute, newTest(t, use(r)))
		s.send(t.Context(), 0, 10500*time.Millisecond) // ends just after a renewal
		s.send(t.Context(), 1, 3*time.Second)
		wait(time.Millisecond)
		s.send(t.Context(), 2, 20*time.Second)
		wait(time.Second)
		r.Requests(fakeredis.Lose)
		wait(4 * time.Second)
		r.Requests(nil)
		wait(time.Second)
		for i := range 3 {
			s.send(t.Context(), 3+i, 10*time.Second)
		}
		s.all.Wait()
		if s.most != 2 || len(s.started) != 6 {
			t.Errorf("%d requests have started, at most %d at once; want 6, 2", len(s.started), s.most)
		}
	})
}

// Nodes with Redis reserve the share of a node without it, including when they start queued requests.
func TestQueueBesideNodeWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := fakeredis.New(t)
		l := newTest(t, func(o *limiter.Options) {
			use(r)(o)
			o.Size = func() int { return 3 }
			o.MembersWithoutRedis = func() int { return 1 }
		})
		wait(2 * time.Second) // until it knows the others
		s := newService(t, 6, time.Minute, l)
		s.sendMany(t.Context(), 40)
		if s.most != 4 || len(s.started) != 40 {
			t.Errorf("%d requests have started, at most %d at once; want 40, and 4 of 6 permits",
				len(s.started), s.most)
		}
	})
}

// A reload also applies to requests that are already queued.
func TestQueueAfterReload(t *testing.T) {
	t.Parallel()

	type testCase struct {
		change     func(*limiter.Limit)
		wantAtOnce int
		wantWithin time.Duration
	}
	f := func(name string, tc testCase) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newService(t, 4, time.Minute, threeNodes(t, fakeredis.New(t))...)
				for i := range 60 {
					s.send(t.Context(), i, 100*time.Millisecond)
				}
				wait(10 * time.Millisecond)
				changed := *s.limit
				tc.change(&changed)
				s.limit = &changed
				for i := range 3 { // each node learns of the change
					s.send(t.Context(), i, 100*time.Millisecond)
				}
				wait(100 * time.Millisecond)
				s.note(func() { s.most = 0 })
				start := time.Now()
				s.all.Wait()
				if s.most != tc.wantAtOnce || time.Since(start) > tc.wantWithin {
					t.Errorf("at most %d requests at once, the last one has ended after %s; want %d, at most %s",
						s.most, time.Since(start), tc.wantAtOnce, tc.wantWithin)
				}
			})
		})
	}

	f("fewer permits", testCase{
		change:     func(l *limiter.Limit) { l.Capacity = 1 },
		wantAtOnce: 1,
		wantWithin: 7 * time.Second,
	})
	f("no queue", testCase{change: func(l *limiter.Limit) { l.Wait = 0 }, wantAtOnce: 4, wantWithin: 2 * time.Second})
}

// A bad configuration removes a route, and a rollback restores it.
func TestQueueOfRouteThatReturns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, nil)
		s := newService(t, 2, time.Minute, l)
		for i := range 40 {
			s.send(t.Context(), i, 100*time.Millisecond)
		}
		wait(150 * time.Millisecond)
		l.limiter.Retain(nil)
		for i := range 10 {
			s.send(t.Context(), 40+i, 100*time.Millisecond)
		}
		s.all.Wait()
		if s.most != 2 || len(s.started) != 50 {
			t.Errorf("%d requests have started, at most %d at once; want 50, 2", len(s.started), s.most)
		}
	})
}

// A request that cannot get a permit in time is rejected at once.
func TestQueueIsFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, 2, 10*time.Second, newTest(t, use(fakeredis.New(t))))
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
			t.Errorf("%d of 20 requests are rejected at once, want 8: 2 are in progress, and 10 can wait",
				len(s.rejected))
		}
		s.all.Wait()
		if len(s.started) != 4+12 {
			t.Errorf("%d requests have started, want 16", len(s.started))
		}
	})
}
