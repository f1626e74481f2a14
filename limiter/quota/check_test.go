package quota

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Another node sees exactly what was used.
func TestQuotaLosesNoTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		a := newTest(t, s, 1)
		b := newTest(t, s, 1)
		q := limiter.Bucket{Limit: quota("q", 10_000, limiter.Day), Key: "ann"}
		used := 0
		for range 500 {
			used += admitted(t, a, 1, q)
			wait(time.Millisecond)
		}
		wait(2 * time.Second) // the usage has been reported
		if state := testutil.Must(b.State(q)); state.Used != used || state.Remaining != 10_000-used {
			t.Errorf("got %+v after %d requests", state, used)
		}
	})
}

func TestWhichQuotasAskRedisForEachRequest(t *testing.T) {
	t.Parallel()
	const requests = 150

	f := func(name string, wantScripts int, change func(*limiter.Limit)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := fakeredis.New(t)
				nodes := threeNodes(t, s)
				b := largeQuota()
				change(b.Limit)

				before := s.Scripts()
				for i := range requests {
					admitted(t, nodes[i%3], 1, b)
				}
				wait(2 * time.Second)

				if got := s.Scripts() - before; got != wantScripts {
					t.Errorf("Redis ran %d scripts, want %d", got, wantScripts)
				}
				if got := billed(t, s, b.Limit, CurrentPeriod); got != requests {
					t.Errorf("billed %d, want %d", got, requests)
				}
			})
		})
	}

	const askAndReportOnce = 3 * 2
	f("default", askAndReportOnce, func(*limiter.Limit) {})
	f("open", askAndReportOnce, func(l *limiter.Limit) { l.OnRedisDown = limiter.DownOpen })
	f("shadow", askAndReportOnce, func(l *limiter.Limit) { l.Shadow = true })
	f("shadow and used up", askAndReportOnce, func(l *limiter.Limit) {
		l.Shadow = true
		l.Capacity = 1
	})
	f("unlimited", askAndReportOnce, func(l *limiter.Limit) {
		l.IsUnlimited = true
		l.Capacity = limiter.MaxQuota
	})

	f("small", requests, func(l *limiter.Limit) { l.Capacity = 3 * 64 })
	f("strict", requests, func(l *limiter.Limit) { l.Strict = true })
	f("closed", requests, func(l *limiter.Limit) { l.OnRedisDown = limiter.DownClosed })
	f("cost_from", requests, func(l *limiter.Limit) { l.CostFrom = "bytes" })
}

// What Redis has at any moment is the bill after a crash at that moment.
func TestBillIsNeverAheadAndAtMostASecondBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const stepsPerSecond, requestsPerStep = 4, 30
		s := fakeredis.New(t)
		nodes := threeNodes(t, s)
		b := largeQuota()

		served := 0
		for step := range 5 * stepsPerSecond {
			served += admitted(t, nodes[step%3], requestsPerStep, b)

			missing := served - billed(t, s, b.Limit, CurrentPeriod)
			if missing < 0 || missing > stepsPerSecond*requestsPerStep {
				t.Fatalf("billed %d for %d requests", served-missing, served)
			}
			wait(time.Second / stepsPerSecond)
		}
	})
}

// All nodes learn that nearly all of a quota is left. Then the caller uses it up on one node, and turns to the others.
func TestQuotaOfACallerWhoSwitchesNodes(t *testing.T) {
	t.Parallel()

	type testCase struct {
		quota int
		pause time.Duration // before the switch
		want  int
	}
	f := func(tc testCase) {
		synctest.Test(t, func(t *testing.T) {
			s := fakeredis.New(t)
			nodes := threeNodes(t, s)
			b := limiter.Bucket{Limit: quota("q", tc.quota, limiter.Month), Key: "ann"}

			served := 0
			for _, node := range nodes {
				served += admitted(t, node, 1, b)
			}
			for _, node := range nodes {
				served += admitted(t, node, tc.quota, b)
				wait(tc.pause)
			}

			if bill := billed(t, s, b.Limit, CurrentPeriod); served != tc.want || bill != tc.want {
				t.Errorf("%+v: admitted %d and billed %d", tc, served, bill)
			}
		})
	}

	f(testCase{quota: 2000, want: 2020})
	f(testCase{quota: 2000, pause: 20 * time.Second, want: 2000})
	f(testCase{quota: 192, want: 192})
}

// Parallel clients with several costs prefer one node, and some of their requests are refunded.
func TestQuotaIsExceededByAtMostA64th(t *testing.T) {
	t.Parallel()
	const size = 6400

	for seed := range testutil.Size[uint64](1, 5) {
		synctest.Test(t, func(t *testing.T) {
			s := fakeredis.New(t)
			nodes := threeNodes(t, s)
			limit := quota("q", size, limiter.Month)

			var served atomic.Int64
			var clients sync.WaitGroup
			for client := range uint64(8) {
				clients.Go(func() {
					random := rand.New(rand.NewPCG(seed, client))
					for range 150 {
						node := nodes[0]
						if random.IntN(20) == 0 {
							node = nodes[random.IntN(3)]
						}

						cost := 1 + random.IntN(15)
						request := reserve(t.Context(), node, []limiter.Bucket{{Limit: limit, Key: "ann", Cost: cost}})
						time.Sleep(time.Duration(random.IntN(40)) * time.Millisecond)

						if random.IntN(10) == 0 {
							request.refund()
						} else if request.Allowed {
							served.Add(int64(cost))
						}
					}
				})
			}
			clients.Wait()
			wait(2 * time.Second)

			total := int(served.Load()) + admitted(t, nodes[0], 100, limiter.Bucket{Limit: limit, Key: "ann"})
			if bill := billed(t, s, limit, CurrentPeriod); total < size || total > size+size/64 || bill != total {
				t.Errorf("seed %d: admitted %d of %d, and billed %d", seed, total, size, bill)
			}
		})
	}
}

// Until Redis has replied to a report, the node does not know whether anything is left.
func TestReportInProgressStillCountsAsUnreported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newWithoutProber(t, fakeredis.New(t), 1)
		b := limiter.Bucket{Limit: quota("q", 641, limiter.Month), Key: "ann"}
		admitted(t, l, 10, b)

		report := startSync(l)
		defer l.send([]*call{report})

		got := l.Check(t.Context(), []limiter.Bucket{b}, nil)
		if got.Source != limiter.SourceWriteBehind || got.Remaining != 630 {
			t.Errorf("got %+v for the tenth unreported request, want write-behind and 630 left", got)
		}
		if got := l.Check(t.Context(), []limiter.Bucket{b}, nil); got.Source != limiter.SourceRedis {
			t.Errorf("got %+v for the eleventh, want a call", got)
		}
	})
}

func TestLoweredQuotaAppliesToTheNextRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes(t, fakeredis.New(t))
		b := largeQuota()
		admitted(t, nodes[0], 1, b)
		admitted(t, nodes[1], 3000, b)
		wait(time.Second)

		b.Limit = b.Limit.WithNumber(2000)
		for i, node := range nodes {
			if admitted(t, node, 1, b) != 0 {
				t.Errorf("node %d has admitted a request", i)
			}
		}
	})
}

func TestShadowQuotaReportsEachRequestBeyondItsNumber(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, fakeredis.New(t), 1)
		b := limiter.Bucket{Limit: quota("q", 300, limiter.Month), Key: "ann"}
		b.Limit.Shadow = true

		for request := 1; request <= 400; request++ {
			got := l.Check(t.Context(), []limiter.Bucket{b}, nil)
			if isReported := len(got.Shadows) > 0; !got.Allowed || isReported != (request > 300) {
				t.Fatalf("request %d: got %+v", request, got)
			}
		}
	})
}

func TestFurtherCallersAskRedisWhileTheNextSyncIsFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newWithoutProber(t, fakeredis.New(t), 1)
		ann := largeQuota()
		bob := limiter.Bucket{Limit: ann.Limit, Key: "bob"}
		expectSource := func(b limiter.Bucket, want limiter.Source) {
			t.Helper()
			if got := l.Check(t.Context(), []limiter.Bucket{b}, nil).Source; got != want {
				t.Errorf("%s: the source is %s, want %s", b.Key, got, want)
			}
		}

		admitted(t, l, 2, ann)
		admitted(t, l, 1, bob)
		padNextSync(l, 6400)
		expectSource(ann, limiter.SourceWriteBehind)
		expectSource(bob, limiter.SourceRedis)

		l.syncer.Sync(t.Context())
		expectSource(bob, limiter.SourceWriteBehind)
	})
}

// Calls use several connections, so a reply can include the tokens of calls whose replies are still on their way.
func TestDenyCacheCountsOvertakenCallsOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		b := strictQuota()
		b.Limit.Capacity = 4
		passed := admitted(t, l, 1, b)

		release := s.HoldReplies()
		overtaken := make(chan int)
		go func() { overtaken <- admitted(t, l, 1, b) }()
		synctest.Wait()
		s.Replies(nil)
		passed += admitted(t, l, 3, b)
		release()
		passed += <-overtaken

		if passed != 4 {
			t.Errorf("admitted %d of 5 requests, want the 4 that the limit allows", passed)
		}
	})
}

func TestUsedUpQuotaCostsOneCallPerSecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newTest(t, s, 1)
		b := strictQuota()
		admitted(t, l, 100, b)

		before := s.Scripts()
		for range 550 {
			admitted(t, l, 1, b)
			wait(10 * time.Millisecond)
		}

		if got := s.Scripts() - before; got != 5 {
			t.Errorf("Redis ran %d scripts in 5.5 s, want 5", got)
		}
	})
}

func TestRejectionByOneQuotaChargesNoOther(t *testing.T) {
	t.Parallel()
	withAndWithoutRedis(t, func(t *testing.T, l *Set) {
		small := limiter.Bucket{Limit: quota("small", 3, limiter.Day), Key: "ann"}
		large := largeQuota()

		served := 0
		for range 5 {
			served += admitted(t, l, 2, large, small)
			wait(2 * time.Second) // so that Redis rejects some, and the deny cache others
		}

		if used := testutil.Must(l.State(large)).Used; served != 3 || used != 3 {
			t.Errorf("admitted %d and charged %d, want 3", served, used)
		}
	})
}

func TestValuesOfOtherProgramsAreNoUsage(t *testing.T) {
	t.Parallel()
	const key = "rate:test:{q:ann:2027-01}"

	f := func(key, value string) {
		synctest.Test(t, func(t *testing.T) {
			s := fakeredis.New(t)
			b := strictQuota()
			_ = s.Set(key, value)

			served := admitted(t, newWithoutProber(t, s, 1), 120, b)

			if bill := billed(t, s, b.Limit, CurrentPeriod); served != 100 || bill != 100 {
				t.Errorf("with %q in %s: admitted %d and billed %d, want 100", value, key, served, bill)
			}
		})
	}

	f(key, "17")
	for _, value := range []string{"x", "17", "0.017", "-5 0", "5 9", "99999999999999999999 0"} {
		f(key+":count", value)
	}
}
