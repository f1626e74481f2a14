package quota

import (
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node has several connections, so Redis can run its charges and refunds in any order.
func TestQuotaRefundsSurviveReorderedCalls(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		type testCase struct {
			nodes      int
			isStrict   bool
			servedEach int // how many requests of each client are not refunded
		}
		f := func(tc testCase) {
			s := fakeredis.New(t)
			nodes := threeNodes(t, s)[:tc.nodes]
			b := limiter.Bucket{Limit: quota("q", 10_000, limiter.Month), Key: "ann"}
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
						request := reserve(t.Context(), nodes[client%tc.nodes], []limiter.Bucket{b})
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
			wait(settleWait)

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
		faults := map[string]func(*fakeredis.Server){
			"lost calls":   func(s *fakeredis.Server) { s.Requests(fakeredis.Lose) },
			"lost replies": func(s *fakeredis.Server) { s.Replies(fakeredis.Lose) },
			"proxy errors": func(s *fakeredis.Server) { s.Replies(fakeredis.FailScripts) },
			"late calls":   func(s *fakeredis.Server) { s.Requests(delay) },
			"late replies": func(s *fakeredis.Server) { s.Replies(delay) },
		}

		for name, begin := range faults {
			for _, isStrict := range []bool{false, true} {
				s := fakeredis.New(t)
				b := limiter.Bucket{Limit: quota("q", 10_000, limiter.Month), Key: "ann"}
				b.Limit.Strict = isStrict
				nodes := threeNodes(t, s)

				time.AfterFunc(50*time.Millisecond, func() {
					begin(s)
					time.Sleep(250 * time.Millisecond)
					s.Requests(nil)
					s.Replies(nil)
				})
				served := serveEveryOther(t, nodes, b)
				wait(settleWait)

				if used := 10_000 - leftInRedis(t, s, b); used != served {
					t.Errorf("%s, strict %v: %d tokens are used, want %d", name, isStrict, used, served)
				}
			}
		}
	})
}

// serveEveryOther sends requests from parallel clients, refunds half of them, and returns how many were served.
func serveEveryOther(t *testing.T, nodes []*Set, b limiter.Bucket) int {
	t.Helper()

	var served atomic.Int64
	var clients sync.WaitGroup
	for client := range 9 {
		clients.Go(func() {
			for i := range 16 {
				var reserved []limiter.Reservation
				decision := nodes[client%len(nodes)].Check(t.Context(), []limiter.Bucket{b}, &reserved)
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

// A request that was admitted locally and then charged by its late call counts once, not once more for each node.
func TestLateReplyLeavesNoLocalDebt(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := fakeredis.New(t)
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

// Redis refunds no more than is used, so a refund that overtook its charge would be lost.
func TestRefundWaitsForItsCharge(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := fakeredis.New(t)
		node := newTest(t, s, 1)
		b := strictQuota()

		s.SetError("LOADING")
		request := reserve(t.Context(), node, []limiter.Bucket{b})
		s.SetError("")

		delayedCharge := startSync(node)
		request.refund()
		synctest.Wait()
		node.send([]*call{delayedCharge})
		wait(settleWait)

		if left := leftInRedis(t, s, b); !request.Allowed || left != 100 {
			t.Errorf("admitted: %v, %d tokens are left; want true and 100", request.Allowed, left)
		}
	})
}

// Redis runs every call, but the node gets no reply to far more of them than it wants to remember. The calls bypass the
// circuit breaker, which probes would keep closed.
func TestQuotaStaysExactWhileRepliesAreLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		node := newTest(t, s, 1)
		b := strictQuota()
		b.Limit.Capacity = 1_000_000

		loseReply := func(c *call) {
			runInRedis(t, node, c)
			node.complete(c, []reply{{err: os.ErrDeadlineExceeded}})
		}

		// All calls of a wave start before the first one fails.
		requests := 0
		sendWave := func(size int) {
			var calls []*call
			for range size {
				if c := startCheck(node, b); c != nil {
					calls = append(calls, c)
				}
			}
			for _, c := range calls {
				loseReply(c)
			}
			requests += size
		}

		sendWave(maxLostCalls + 10)
		sendWave(5)
		for range 3 {
			loseReply(startSync(node))
		}
		wait(settleWait)

		if got := node.Check(t.Context(), []limiter.Bucket{b}, nil).Source; got != limiter.SourceRedis {
			t.Errorf("afterwards, the source is %v, want Redis", got)
		}
		requests++

		if used := b.Limit.Capacity - leftInRedis(t, s, b); used != requests {
			t.Errorf("%d tokens are used for %d requests", used, requests)
		}
	})
}

// A call reports hundreds of requests, and it or its reply is lost, even several times in a row.
func TestLostReportIsChargedOnce(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		b := limiter.Bucket{Limit: quota("q", 100_000, limiter.Month), Key: "ann"}
		used := 0
		for round := range 6 {
			used += admitted(t, l, 200, b)
			lose := s.Replies
			if round%3 == 2 {
				lose = s.Requests // an earlier report must not be rolled back instead
			}
			lose(fakeredis.Lose)
			for failed := 0; failed <= round%2; used++ {
				if l.Check(t.Context(), []limiter.Bucket{b}, nil).Source == limiter.SourceLocal {
					failed++
					wait(200 * time.Millisecond)
				}
			}
			lose(nil)
			wait(6 * time.Second)
		}

		if got := testutil.Must(newTest(t, s, 1).State(b)).Used; got != used {
			t.Errorf("%d tokens are charged for %d requests", got, used)
		}
	})
}

// If the connection breaks during a report to Redis, the node cannot know whether Redis has received it. It is charged
// once.
func TestUnreportedUsageSurvivesAFailedReport(t *testing.T) {
	closed := func([]byte) ([]byte, bool) { return nil, false }
	for name, fail := range map[string]func(s *fakeredis.Server){
		"no connection": func(s *fakeredis.Server) { s.Refuse(true); s.Requests(closed) },
		"request lost":  func(s *fakeredis.Server) { s.Requests(closed) },
		"reply lost":    func(s *fakeredis.Server) { s.Replies(closed) },
	} {
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				s := fakeredis.New(t)
				l := newWithoutProber(t, s, 1)
				b := limiter.Bucket{Limit: quota("q", 1000, limiter.Month), Key: "ann"}
				b.Limit.Strict = true
				admitted(t, l, 100, b)
				outage(l)
				admitted(t, l, 50, b)
				endOutageWithoutSync(l)
				fail(s)
				l.syncer.Sync(t.Context())
				s.Refuse(false)
				s.Requests(nil)
				s.Replies(nil)
				wait(2 * time.Second)
				l.syncer.Sync(t.Context())
				if got := admitted(t, l, 2000, b); got != 850 {
					t.Errorf("admitted %d, want the 850 that are left", got)
				}
			})
		})
	}
}

// After an outage, a report and a request can be in flight together. The report is charged whichever reply comes first.
func TestUnreportedUsageSurvivesOverlappingCalls(t *testing.T) {
	t.Parallel()

	type testCase struct {
		err        error // of the call that carries the unreported usage
		failsFirst bool  // the error arrives before the reply to the other call
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.err, tc.failsFirst), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				s := fakeredis.New(t)
				l := newWithoutProber(t, s, 1)
				b := limiter.Bucket{Limit: quota("q", 1000, limiter.Month), Key: "ann"}
				b.Limit.Strict = true
				b.Limit.OnRedisDown = limiter.DownOpen
				outage(l)
				admitted(t, l, 500, b)
				endOutageWithoutSync(l)

				// The first call carries the usage of the outage. Redis runs only the second.
				failing := startCheck(l, b)
				wait(time.Millisecond)
				other := startCheck(l, b)
				if tc.failsFirst {
					l.complete(failing, []reply{{err: tc.err}})
					l.send([]*call{other})
				} else {
					l.send([]*call{other})
					l.complete(failing, []reply{{err: tc.err}})
				}
				l.syncer.Sync(t.Context())

				if left := leftInRedis(t, s, b); left != 1000-502 {
					t.Errorf("%d tokens are left after 502 requests, want 498", left)
				}
			})
		})
	}

	for _, err := range []error{&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, io.EOF} {
		f(testCase{err: err, failsFirst: true})
		f(testCase{err: err, failsFirst: false})
	}
}

// In a Redis Cluster, one server can fail while the others respond. Only what it has not charged is unreported usage.
func TestUnreportedUsageOfOneServer(t *testing.T) {
	t.Parallel()

	type testCase struct {
		err           error
		wantRollbacks int
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.err), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				l := newWithoutProber(t, fakeredis.New(t), 1)
				limit := quota("q", 10, limiter.Day)
				c := startCheck(l, limiter.Bucket{Limit: limit, Key: "ann"}, limiter.Bucket{Limit: limit, Key: "bob"})

				l.complete(c, []reply{{sent: l.now(), fits: true, isGranted: true, taken: 1}, {err: tc.err}})

				ann := c.items[0].counter
				bob := c.items[1].counter
				if !c.allowed || ann.unreported != 0 || ann.confirmed() != 1 {
					t.Errorf("allowed %t; ann has %d unreported and %d confirmed tokens, want 0 and 1",
						c.allowed, ann.unreported, ann.confirmed())
				}
				if bob.unreported != 1 || len(bob.receipts.lost) != tc.wantRollbacks {
					t.Errorf("bob has %d unreported tokens and the rollbacks %v, want 1 and %d",
						bob.unreported, bob.receipts.lost, tc.wantRollbacks)
				}
			})
		})
	}

	f(testCase{err: &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, wantRollbacks: 0})
	f(testCase{err: &net.OpError{Op: "read", Err: syscall.ECONNRESET}, wantRollbacks: 1}) // it may have been charged
}

// In a Redis Cluster, one server can grant the tokens of a request that another one rejects.
func TestRejectionByOneServerRefundsTheOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		ann := largeQuota()
		c := startCheck(l, ann, limiter.Bucket{Limit: quota("used up", 1, limiter.Day), Key: "ann"})

		runInRedis(t, l, &call{items: c.items[:1]})
		l.complete(c, []reply{{sent: l.now(), fits: true, isGranted: true, taken: 1}, {sent: l.now(), taken: 1}})
		l.syncer.Sync(t.Context())

		if got := billed(t, s, ann.Limit, CurrentPeriod); c.allowed || got != 0 {
			t.Errorf("allowed %t and billed %d, want false and 0", c.allowed, got)
		}
	})
}
