package limiter

import (
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// leftInRedis returns how many tokens of a quota a new node finds.
func leftInRedis(t *testing.T, s *FakeRedis, b Bucket) int {
	t.Helper()
	strict := *b.Limit
	strict.Strict = true
	b.Limit = &strict
	return newTest(t, s.Use).Check(t.Context(), []Bucket{b}, nil).Remaining + 1
}

func TestRefundStaysInItsWindow(t *testing.T) {
	t.Parallel()
	for _, isStrict := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := NewFakeRedis(t)
			b := Bucket{Limit: quota("q", 10_000, Day), Key: "ann"}
			b.Limit.Strict = isStrict
			s.StepClock(b.Limit.WindowEnd(s.Now()).Sub(s.Now()) - 5*time.Second)
			l := newTest(t, s.Use)

			admitted(t, l, 2, b)
			yesterday := reserve(t.Context(), l, []Bucket{b})
			wait(10 * time.Second)
			admitted(t, l, 5, b)
			yesterday.refund()
			wait(2 * leaseTime)

			if got := leftInRedis(t, s, b); got != 9995 {
				t.Errorf("strict %v: %d tokens are left today, want 9995", isStrict, got)
			}
			s.StepClock(-time.Hour)
			if got := leftInRedis(t, s, b); got != 9998 {
				t.Errorf("strict %v: %d tokens were left yesterday, want 9998", isStrict, got)
			}
		})
	}
}

// A node has several connections, so Redis can run its charges and refunds in any order.
func TestQuotaRefundsSurviveReorderedCalls(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		type testCase struct {
			nodes      int
			isStrict   bool
			servedEach int // how many requests of each client are not refunded
		}
		f := func(tc testCase) {
			s := NewFakeRedis(t)
			nodes := threeNodes(t, s)[:tc.nodes]
			b := Bucket{Limit: quota("q", 10_000, Month), Key: "ann"}
			b.Limit.Strict = tc.isStrict

			var seed atomic.Uint64
			pause := func() {
				time.Sleep(time.Duration(rand.New(rand.NewPCG(seed.Add(1), 1)).Int64N(int64(time.Millisecond))))
			}
			delay := func(data []byte) ([]byte, bool) {
				pause()
				return data, true
			}
			s.Requests(delay)
			s.Replies(delay)

			const clients, failedEach = 3, 50
			var all sync.WaitGroup
			for client := range clients {
				all.Go(func() {
					for i := range tc.servedEach + failedEach {
						request := reserve(t.Context(), nodes[client%tc.nodes], []Bucket{b})
						if i >= tc.servedEach {
							request.refund()
						}
						pause()
					}
				})
			}
			all.Wait()
			s.Requests(nil)
			s.Replies(nil)
			wait(2 * leaseTime)

			if used := 10_000 - leftInRedis(t, s, b); used != clients*tc.servedEach {
				t.Errorf("%d nodes, strict %v: %d tokens are used, want %d",
					tc.nodes, tc.isStrict, used, clients*tc.servedEach)
			}
		}

		for _, isStrict := range []bool{false, true} {
			f(testCase{nodes: 1, isStrict: isStrict})
			f(testCase{nodes: 3, isStrict: isStrict})
			f(testCase{nodes: 3, isStrict: isStrict, servedEach: 5})
		}
	})
}

// Whether Redis runs a call that has timed out, and when, must not change the bill.
func TestQuotaIsExactAfterCallsTimeOut(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		var seed atomic.Uint64
		delay := func(data []byte) ([]byte, bool) {
			time.Sleep(time.Duration(rand.New(rand.NewPCG(seed.Add(1), 1)).Int64N(int64(300 * time.Millisecond))))
			return data, true
		}
		faults := map[string]func(*FakeRedis){
			"lost calls":   func(s *FakeRedis) { s.Requests(fakeredis.Lose) },
			"lost replies": func(s *FakeRedis) { s.Replies(fakeredis.Lose) },
			"late calls":   func(s *FakeRedis) { s.Requests(delay) },
			"late replies": func(s *FakeRedis) { s.Replies(delay) },
		}

		for name, begin := range faults {
			for _, isStrict := range []bool{false, true} {
				s := NewFakeRedis(t)
				b := Bucket{Limit: quota("q", 10_000, Month), Key: "ann"}
				b.Limit.Strict = isStrict
				nodes := threeNodes(t, s)

				time.AfterFunc(50*time.Millisecond, func() {
					begin(s)
					time.Sleep(250 * time.Millisecond)
					s.Requests(nil)
					s.Replies(nil)
				})
				served := serveEveryOther(t, nodes, b)
				wait(2 * leaseTime)

				if used := 10_000 - leftInRedis(t, s, b); used != served {
					t.Errorf("%s, strict %v: %d tokens are used, want %d", name, isStrict, used, served)
				}
			}
		}
	})
}

// serveEveryOther sends requests from parallel clients, refunds half of them, and returns how many were served.
func serveEveryOther(t *testing.T, nodes []*Limiter, b Bucket) int {
	t.Helper()

	var served atomic.Int64
	var clients sync.WaitGroup
	for client := range 9 {
		clients.Go(func() {
			for i := range 16 {
				var reserved []Reservation
				decision := nodes[client%len(nodes)].Check(t.Context(), []Bucket{b}, &reserved)
				time.Sleep(time.Duration(10+client) * time.Millisecond)

				switch {
				case !decision.Allowed:
				case i%2 == 0:
					served.Add(1)
				default:
					reserved[0].Refund()
				}
			}
		})
	}
	clients.Wait()
	return int(served.Load())
}

// strictQuota returns a bucket of 100 tokens that asks Redis for each request.
func strictQuota() Bucket {
	limit := quota("q", 100, Month)
	limit.Strict = true
	return Bucket{Limit: limit, Key: "ann"}
}

// A request that was admitted locally and then charged by its late call counts once, not once more for each node.
func TestLateReplyLeavesNoLocalDebt(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		node := threeNodes(t, s)[0]
		b := strictQuota()

		for i := range 3 {
			release := s.HoldReplies()
			if admitted(t, node, 1, b) != 1 {
				t.Errorf("request %d was rejected", i+1)
			}
			release()
			synctest.Wait()
		}
	})
}

// The operator is told to look up the usage and repeat the refund, so the node must neither repeat nor undo it.
func TestUnconfirmedRefundRunsAtMostOnce(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		f := func(lost string, setFault func(*fakeredis.Server, fakeredis.Fault), wantUsed int) {
			s := NewFakeRedis(t)
			node := newTest(t, s.Use)
			b := strictQuota()
			admitted(t, node, 50, b)

			var messages atomic.Int64
			setFault(s.Server, func(data []byte) ([]byte, bool) {
				if messages.Add(1) == 1 { // the lookup
					return data, true
				}
				return nil, true
			})
			_, err := node.Refund(b, 20)
			if !errors.Is(err, ErrRefundUnconfirmed) {
				t.Errorf("lost %s: got the error %v, want ErrRefundUnconfirmed", lost, err)
			}

			setFault(s.Server, nil)
			wait(2 * leaseTime)
			admitted(t, node, 1, b)

			if used := 100 - leftInRedis(t, s, b); used != wantUsed {
				t.Errorf("lost %s: %d tokens are used, want %d", lost, used, wantUsed)
			}
		}
		f("call", (*fakeredis.Server).Requests, 51)
		f("reply", (*fakeredis.Server).Replies, 31)
	})
}

// Redis refunds no more than is used, so a refund that overtook its charge would be lost.
func TestRefundWaitsForItsCharge(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		node := newTest(t, s.Use)
		b := strictQuota()

		s.SetError("LOADING")
		request := reserve(t.Context(), node, []Bucket{b})
		s.SetError("")

		delayedCharge := node.store.takeDirty(node.store.dirtyBuckets(), node.view())
		request.refund()
		synctest.Wait()
		node.send([]*query{delayedCharge})
		wait(2 * leaseTime)

		if left := leftInRedis(t, s, b); !request.Allowed || left != 100 {
			t.Errorf("admitted: %v, %d tokens are left; want true and 100", request.Allowed, left)
		}
	})
}

// A node stops while all its connections to Redis are busy, and more refunds wait for one.
func TestRefundsSurviveClose(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		// A worker that is free chooses at random between stopping and the next batch, so all stop in 1 of 16 rounds.
		for range 100 {
			s := NewFakeRedis(t)
			node := newTest(t, s.Use)
			b := strictQuota()

			var reservations []Reservation
			for range 8 {
				node.Check(t.Context(), []Bucket{b}, &reservations)
			}

			s.Replies(func(data []byte) ([]byte, bool) {
				time.Sleep(20 * time.Millisecond)
				return data, true
			})
			for i := range reservations {
				reservations[i].Refund()
				synctest.Wait()
			}
			node.Close()
			s.Replies(nil)

			if left := leftInRedis(t, s, b); left != 100 {
				t.Fatalf("%d tokens are left, want 100", left)
			}
		}
	})
}

// Redis runs every call, but the node gets no reply to far more of them than it wants to remember. The calls bypass the
// circuit breaker, which probes would keep closed.
func TestQuotaStaysExactWhileRepliesAreLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		node := newTest(t, s.Use)
		b := strictQuota()
		b.Limit.Capacity = 1_000_000

		loseReply := func(q *query) {
			node.redis.Run(t.Context(), node.script, node.appendCalls(t.Context(), nil, q))

			var lost reply
			lost.add(q.calledItems(), nil, os.ErrDeadlineExceeded)
			node.store.complete(q, lost, node.view())
		}

		// All calls of a wave start before the first one fails.
		requests := 0
		sendWave := func(size int) {
			var calls []*query
			for range size {
				q := node.newQuery([]Bucket{b}, node.now())
				if isDecided, _ := node.store.decideWithoutCall(q, node.view()); !isDecided {
					calls = append(calls, q)
				}
			}
			for _, q := range calls {
				loseReply(q)
			}
			requests += size
		}

		sendWave(maxLostCalls + 10)
		sendWave(5)
		for range 3 {
			loseReply(node.store.takeDirty(node.store.dirtyBuckets(), node.view()))
		}
		wait(2 * leaseTime)

		if got := node.Check(t.Context(), []Bucket{b}, nil).Source; got != SourceRedis {
			t.Errorf("afterwards, the source is %v, want Redis", got)
		}
		requests++

		if used := b.Limit.Capacity - leftInRedis(t, s, b); used != requests {
			t.Errorf("%d tokens are used for %d requests", used, requests)
		}
	})
}

func TestUsageIsReportedAtShutdownAfterAFailedCall(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		node := newTest(t, s.Use)
		b := Bucket{Limit: quota("q", 1_000_000, Month), Key: "ann"}
		served := admitted(t, node, 100, b)
		synctest.Wait()

		var messages atomic.Int64
		s.Requests(func(data []byte) ([]byte, bool) {
			if messages.Add(1) == 1 {
				return nil, false
			}
			return data, true
		})
		node.Close()
		s.Requests(nil)

		if used := b.Limit.Capacity - leftInRedis(t, s, b); used != served {
			t.Errorf("%d tokens are used for %d requests", used, served)
		}
	})
}

func TestStopWithoutRedisWarnsOfLostUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		var logs testutil.Buffer
		node := newTest(t, func(o *Options) {
			s.Use(o)
			o.Log = zerolog.New(&logs)
		})

		s.SetError("LOADING")
		admitted(t, node, 1, strictQuota())
		wait(leaseTime)
		if node.Mode() != ModeLocal {
			t.Fatal("the node has not noticed the outage")
		}
		node.Close()

		if logs.Count("stopping before redis has all usage") != 1 {
			t.Errorf("the log lacks the warning: %s", logs.String())
		}
	})
}
