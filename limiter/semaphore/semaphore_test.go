package semaphore

import (
	"bytes"
	"context"
	"io"
	"regexp"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the fake Redis's scripts allocate a lot, but the live heap is small
	goleak.VerifyTestMain(m)
}

func wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func use(r *fakeredis.Server) func(*limiter.Options) {
	return func(o *limiter.Options) { o.Redis = r.Connect("") }
}

func newLimiter(t *testing.T, change func(*limiter.Options)) *limiter.Limiter {
	t.Helper()
	var o limiter.Options
	if change != nil {
		change(&o)
	}
	l := limiter.New(o)
	t.Cleanup(l.Close)
	synctest.Wait() // the connections are ready
	return l
}

// newTest returns a node that is closed when the test ends.
func newTest(t *testing.T, change func(*limiter.Options)) *Set {
	t.Helper()
	s := New(newLimiter(t, change), zerolog.Nop())
	t.Cleanup(s.Close)
	synctest.Wait()
	return s
}

// newKilled returns a node that acquires permits, but never renews or releases them.
func newKilled(t *testing.T, r *fakeredis.Server) *Set {
	t.Helper()
	s := newSet(newLimiter(t, use(r)), zerolog.Nop())
	s.running.Go(func() { s.batcher.Run(s.ctx) })
	t.Cleanup(s.Close)
	return s
}

func threeNodes(t *testing.T, r *fakeredis.Server) (nodes []*Set) {
	t.Helper()
	for range 3 {
		nodes = append(nodes, newTest(t, func(o *limiter.Options) {
			use(r)(o)
			o.Size = func() int { return 3 }
		}))
	}
	return nodes
}

// request is a decision with its permit.
type request struct {
	limiter.Decision
	permit *Permit
}

func acquire(ctx context.Context, s *Set, b limiter.Bucket) *request {
	permit, d := s.Acquire(ctx, b)
	return &request{Decision: d, permit: permit}
}

func (r *request) release() { r.permit.Release() }

func parallel(id string, requests int) *limiter.Limit {
	return &limiter.Limit{ID: id, Name: id, Scope: limiter.ScopeUser, Kind: limiter.Concurrency, Capacity: requests}
}

// Twelve clients that send continuously to three nodes never have more than four requests in flight.
func TestConcurrencyHoldsForCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, fakeredis.New(t))
		b := limiter.Bucket{Limit: parallel("c", 4), Key: "ann"}
		var current, most, passed atomic.Int64
		var all sync.WaitGroup
		for i := range 12 {
			all.Go(func() {
				for start := time.Now(); time.Since(start) < time.Second; {
					if d := acquire(t.Context(), nodes[i%3], b); d.Allowed {
						n := current.Add(1)
						most.Store(max(most.Load(), n))
						passed.Add(1)
						time.Sleep(10 * time.Millisecond)
						current.Add(-1)
						d.release()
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
func TestSequentialRequestsNeedOnePermit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, fakeredis.New(t))
		b := limiter.Bucket{Limit: parallel("c", 1), Key: "ann"}
		for i := range 1000 {
			d := acquire(t.Context(), nodes[i%3], b)
			if !d.Allowed {
				t.Fatalf("request %d: got %+v", i, d)
			}
			d.release()
		}
	})
}

// The permits of a killed node expire after 15 seconds. The permits of long-running requests do not.
func TestPermitsOfKilledNodeExpire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		killed, other := newKilled(t, s), newTest(t, use(s)) // the first one renews nothing
		limit := parallel("c", 2)
		b := limiter.Bucket{Limit: limit, Key: "ann"}
		acquire(t.Context(), killed, b)
		long := acquire(t.Context(), other, b)
		if d := acquire(t.Context(), other, b); d.Allowed || d.RetryAfter != time.Second || d.Limit != limit {
			t.Errorf("the third request got %+v", d)
		}
		wait(14 * time.Second)
		if acquire(t.Context(), other, b).Allowed {
			t.Error("a permit is free too early")
		}
		wait(2 * time.Second)
		if d := acquire(t.Context(), other, b); !d.Allowed {
			t.Errorf("the permit of the killed node is still taken: %+v", d)
		}
		wait(time.Minute)
		if acquire(t.Context(), other, b).Allowed {
			t.Error("the permits of long requests have expired")
		}
		long.release()
		synctest.Wait()
		if !acquire(t.Context(), other, b).Allowed {
			t.Error("the permit of an ended request is not free")
		}
	})
}

// If Redis answers too late, the permit is free after the next renewal at the latest.
func TestLateReplyKeepsNoPermit(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, use(s))
		b := limiter.Bucket{Limit: parallel("c", 1), Key: "ann"}
		acquire(t.Context(), l, b).release() // the client is connected
		release := s.HoldReplies()
		defer release()
		ctx, cancel := context.WithCancel(t.Context())
		decision := make(chan *request)
		go func() { decision <- acquire(ctx, l, b) }()
		synctest.Wait() // Redis has the request
		cancel()
		d := <-decision
		if !d.Allowed || d.Source != limiter.SourceLocal {
			t.Fatalf("got %+v, want allowed by this node", d)
		}
		d.release()
		release()
		wait(permitRenewal + time.Second)
		if got := testutil.Must(l.State(b)); got.Used != 0 {
			t.Errorf("%d permits are taken, want none", got.Used)
		}
	})
}

// Without Redis, each node admits its share, but at least one request.
func TestConcurrencyWithoutRedis(t *testing.T) {
	t.Parallel()

	type testCase struct {
		capacity int
		want     int // requests that one of three nodes admits
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.capacity), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				l := newTest(t, func(o *limiter.Options) { o.Size = func() int { return 3 } })
				b := limiter.Bucket{Limit: parallel("c", tc.capacity), Key: "ann"}
				var held []*request
				for range 20 {
					if d := acquire(t.Context(), l, b); d.Allowed {
						held = append(held, d)
					}
				}
				if len(held) != tc.want {
					t.Errorf("limit %d: one of three nodes admitted %d, want %d", tc.capacity, len(held), tc.want)
				}
				held[0].release()
				if !acquire(t.Context(), l, b).Allowed {
					t.Errorf("limit %d: the permit of an ended request is not free", tc.capacity)
				}
			})
		})
	}

	f(testCase{capacity: 9, want: 3})
	f(testCase{capacity: 4, want: 1})
	f(testCase{capacity: 1, want: 1})
}

// A node that finds Redis empty counts its own permits at once, and the probe restores those of the other nodes.
func TestPermitsAreRestoredWhenRedisIsEmpty(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := fakeredis.New(t)
		nodes := threeNodes(t, r)
		ann := limiter.Bucket{Limit: parallel("c", 2), Key: "ann"}
		bob := limiter.Bucket{Limit: parallel("c", 2), Key: "bob"}
		for range 2 {
			acquire(t.Context(), nodes[0], ann)
			acquire(t.Context(), nodes[1], bob)
		}
		wait(100 * time.Millisecond)
		r.FlushAll()
		if acquire(t.Context(), nodes[0], ann).Allowed || acquire(t.Context(), nodes[2], ann).Allowed {
			t.Error("ann has a third permit, although her node has found Redis empty")
		}
		wait(time.Second)
		if acquire(t.Context(), nodes[2], bob).Allowed {
			t.Error("bob has a third permit after the next probe")
		}
	})
}

// With on_redis_down: closed, a queue pauses during an outage and resumes afterwards.
func TestClosedLimitGrantsNothingWithoutRedis(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		s := newService(t, 3, time.Minute, threeNodes(t, r)...)
		s.limit.OnRedisDown = limiter.DownClosed
		for i := range 3 {
			s.send(t.Context(), 3*i, 10*time.Second) // all on the first node
		}
		synctest.Wait()
		for i := range 6 {
			s.send(t.Context(), 10+i, time.Second)
		}
		wait(time.Millisecond)
		r.Requests(fakeredis.Lose)
		wait(15 * time.Second)
		s.note(func() {
			if len(s.started) != 3 {
				t.Errorf("%d requests have started without Redis, want only the first 3", len(s.started))
			}
		})
		r.Requests(nil)
		s.all.Wait()
		if len(s.started) != 9 || s.most != 3 {
			t.Errorf("%d requests have started, at most %d at once; want 9, 3", len(s.started), s.most)
		}
	})
}

// Redis refuses the first SUBSCRIBE. Without a retry, permits would be handed over only once a second.
func TestRefusedSubscriptionIsRetried(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		s := newService(t, 1, time.Minute, threeNodes(t, r)...)
		r.Requests(func(b []byte) ([]byte, bool) {
			return bytes.ReplaceAll(b, []byte("subscribe"), []byte("xubscribe")), true
		})
		s.sendMany(t.Context(), 3)
		r.Requests(nil)
		wait(2 * time.Second)
		if took := s.sendMany(t.Context(), 10); took > 1010*time.Millisecond {
			t.Errorf("10 requests of 100 ms took %s", took)
		}
	})
}

// A Redis that is 30 ms away decides every request, and the limit holds.
func TestDistantRedis(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		r.Requests(func(b []byte) ([]byte, bool) { time.Sleep(30 * time.Millisecond); return b, true })
		s := newService(t, 4, time.Minute, threeNodes(t, r)...)
		wait(time.Second)
		for i := range 100 {
			s.send(t.Context(), i, 100*time.Millisecond)
			wait(5 * time.Millisecond)
		}
		s.all.Wait()
		if s.most != 4 || len(s.started) != 100 {
			t.Errorf("%d requests have started, at most %d at once; want 100, 4", len(s.started), s.most)
		}
	})
}

// A shadow limit reports what it would reject. Nothing stays in memory.
func TestShadowLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTest(t, use(fakeredis.New(t)))
		b := limiter.Bucket{Limit: parallel("c", 1), Key: "ann"}
		b.Limit.Shadow = true
		first := acquire(t.Context(), s, b)
		second := acquire(t.Context(), s, b)
		if first.Shadows != nil || !second.Allowed || !slices.Contains(second.Shadows, b.Limit) || second.permit != nil {
			t.Errorf("got %+v and %+v, want both admitted, and the second one reported", first, second)
		}
		first.release()
		first.release()
		synctest.Wait()
		if len(s.active)+len(s.pending)+len(s.dirty) > 0 || testutil.Must(s.State(b)).Used != 0 {
			t.Errorf("%d semaphores, %d pending permits and %d changes are left",
				len(s.active), len(s.pending), len(s.dirty))
		}
	})
}

// Redis refuses the calls for one key, as for a hash slot that is half moved. Other callers' releases must not wait.
func TestErrorAboutOneKeyDoesNotAffectOtherCallers(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		node := newTest(t, use(r))
		limit := parallel("c", 1)

		held := acquire(t.Context(), node, limiter.Bucket{Limit: limit, Key: "stuck"})
		keyCount := regexp.MustCompile(`3(\r\n\$\d+\r\nrate:test:\{c:stuck)`)
		r.Requests(func(b []byte) ([]byte, bool) { // with too few keys, the script fails
			return keyCount.ReplaceAll(b, []byte("0$1")), true
		})
		held.release()

		for i := range 200 {
			d := acquire(t.Context(), node, limiter.Bucket{Limit: limit, Key: "ann"})
			if !d.Allowed || d.Source != limiter.SourceRedis {
				t.Fatalf("request %d: got %+v", i, d)
			}
			d.release()
			wait(time.Millisecond)
		}
	})
}

// Calls for one key fail, as when one master of a Redis Cluster is down. Calls for other keys keep the breaker closed.
func TestQueueMovesWhileOnlyItsCallsFail(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		registry := prometheus.NewRegistry()
		node := newTest(t, func(o *limiter.Options) { use(r)(o); o.Registerer = registry })
		r.Requests(func(b []byte) ([]byte, bool) { // with too few keys, the script fails
			const firstKey = "\r\n$27\r\nrate:test:{gpu:"
			return bytes.ReplaceAll(b, []byte("3"+firstKey), []byte("0"+firstKey)), true
		})
		s := newService(t, 1, 3*time.Second, node)
		for i := range 100 {
			if i%20 == 0 {
				s.send(t.Context(), i, 250*time.Millisecond)
			}
			acquire(t.Context(), node, limiter.Bucket{Limit: parallel("other", 5), Key: "bob"}).release()
			wait(10 * time.Millisecond)
			if !node.health.IsAvailable() {
				t.Fatal("the breaker has opened")
			}
		}
		local := localDecisions(t, registry)
		s.note(func() {
			if len(s.started) != 4 || s.most != 1 || local != 5 {
				t.Errorf("%d requests have started, at most %d at once, %g were decided locally; want 4, 1, 5",
					len(s.started), s.most, local)
			}
		})
		s.all.Wait()
	})
}

// The last request of a node ends at any moment while the node returns to Redis. Others get its permit soon.
func TestReleaseWhileAnOutageEnds(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		r := fakeredis.New(t)
		link := r.Link()
		node := newTest(t, use(link))
		other := newTest(t, use(r))
		link.Requests(func(b []byte) ([]byte, bool) { time.Sleep(10 * time.Millisecond); return b, true })
		b := limiter.Bucket{Limit: parallel("c", 1), Key: "ann"}
		for delay := 5 * time.Millisecond; delay < 150*time.Millisecond; delay += 10 * time.Millisecond {
			held := acquire(t.Context(), node, b)
			for range redisclient.FailuresToOpen {
				node.health.Report(io.EOF)
			}
			for node.health.State() != 1 { // half open
				wait(time.Millisecond)
			}
			wait(delay)
			held.release()
			wait(time.Second)
			if testutil.Must(other.State(b)).Used != 0 {
				t.Fatalf("a permit that was released %s after the first probe is still in use", delay)
			}
		}
	})
}

func localDecisions(t *testing.T, registry prometheus.Gatherer) (sum float64) {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			for _, label := range m.GetLabel() {
				if family.GetName() == "gateway_limiter_check_duration_seconds" && label.GetValue() == "local" {
					sum += float64(m.GetHistogram().GetSampleCount())
				}
			}
		}
	}
	return sum
}

func TestRejectIfFullIgnoresTheRejectionOfALowerNumber(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newTest(t, use(fakeredis.New(t)))
		full := limiter.Bucket{Limit: parallel("p", 1), Key: "ann"}
		defer acquire(t.Context(), s, full).release()
		acquire(t.Context(), s, full)

		if _, isRejected := s.RejectIfFull(full); !isRejected {
			t.Error("the limit is not known to be full")
		}
		if _, isRejected := s.RejectIfFull(limiter.Bucket{Limit: parallel("p", 2), Key: "ann"}); isRejected {
			t.Error("the raised limit counts as full")
		}
	})
}
