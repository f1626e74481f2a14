package redisclient

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var errBroken = errors.New("connection refused")

const testTimeout = 10 * time.Millisecond

// watched is a Health that counts the calls to its watcher. It must be used in a synctest bubble.
type watched struct {
	*Health
	downs, prepares, recoveries atomic.Int64
}

func (w *watched) RedisDown(error)               { w.downs.Add(1) }
func (w *watched) Prepare(context.Context) error { w.prepares.Add(1); return nil }
func (w *watched) Sync(_ context.Context, event Event) {
	if event == Recovered {
		w.recoveries.Add(1)
	}
}

func newWatched(random func() float64, probe func() error) *watched {
	start := time.Now()
	now := func() int64 { return int64(time.Since(start)) + 1 }
	client := &Client{Timeout: testTimeout}
	client.connectAgain = func() redis.UniversalClient {
		closed := redis.NewRing(&redis.RingOptions{})
		_ = closed.Close()
		return closed
	}
	w := &watched{Health: NewHealth(client, HealthOptions{Now: now, Rand: random})}
	w.probe = func(context.Context) (bool, error) { return false, probe() }
	w.Watch(w)
	return w
}

func (w *watched) fail(n int, err error) {
	for range n {
		w.Report(err)
	}
}

func always(n float64) func() float64 { return func() float64 { return n } }
func works() error                    { return nil }

func TestBreakerOpens(t *testing.T) {
	t.Parallel()
	stalls := func(n int) func(*watched) {
		return func(w *watched) {
			for range n {
				w.fail(20, ErrLate)
				time.Sleep(testTimeout)
			}
		}
	}
	for _, c := range []struct {
		name  string
		downs int64
		play  func(*watched)
	}{
		{name: "4 in a row", downs: 0, play: func(w *watched) { w.fail(4, errBroken) }},
		{name: "5 in a row", downs: 1, play: func(w *watched) { w.fail(5, errBroken) }},
		{name: "many more", downs: 1, play: func(w *watched) { w.fail(50, errBroken) }},
		{
			name:  "a success between",
			downs: 0,
			play: func(w *watched) {
				w.fail(4, errBroken)
				w.Report(nil)
				w.fail(4, errBroken)
			},
		},
		{name: "4 stalls with many timeouts each", downs: 0, play: stalls(4)},
		{name: "5 stalls", downs: 1, play: stalls(5)},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newWatched(nil, works)
				c.play(w)
				if w.downs.Load() != c.downs || w.IsAvailable() != (c.downs == 0) {
					t.Errorf("%d outages, available %t; want %d", w.downs.Load(), w.IsAvailable(), c.downs)
				}
			})
		})
	}
}

func TestBreakerBacksOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWatched(always(0.5), works)
		expect := func(all ...time.Duration) {
			t.Helper()
			for _, ms := range all {
				if got := w.nextBackoff(); got != ms*time.Millisecond {
					t.Errorf("got %s, want %d ms", got, ms)
				}
			}
		}
		expect(250, 375, 625, 1125, 2125, 2625, 2625) // the backoff is capped at 5 s
		w.Recover(t.Context())
		time.Sleep(time.Second)
		w.fail(5, errBroken)
		expect(2625) // Redis was available for one second only
		w.Recover(t.Context())
		time.Sleep(6 * time.Second)
		w.fail(5, errBroken)
		expect(250)
	})
}

// Two successful probes are not enough: the third fails twice.
func TestThreeProbesCloseTheBreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var probes atomic.Int64
		probes.Store(-1) // one is sent at the start
		w := newWatched(always(1), func() error {
			if n := probes.Add(1); n == 3 || n == 6 {
				return errBroken
			}
			return nil
		})
		go w.Run(t.Context())
		synctest.Wait()
		w.fail(5, errBroken)
		time.Sleep(250*time.Millisecond + 500*time.Millisecond + time.Second - 1)
		synctest.Wait()
		if w.IsAvailable() || probes.Load() != 6 {
			t.Errorf("available %t after %d probes, want not after 6", w.IsAvailable(), probes.Load())
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if !w.IsAvailable() || probes.Load() != 9 || w.recoveries.Load() != 1 || w.prepares.Load() != 2 {
			t.Errorf("available %t, %d probes, %d recoveries, %d preparations; want true, 9, 1, 2",
				w.IsAvailable(), probes.Load(), w.recoveries.Load(), w.prepares.Load())
		}
	})
}

// A node probes early when a peer reconnects to Redis, but not when a peer loses it. It always waits for the minimum
// backoff. On its own, it probes 250, 750, 1750, 3750, 7750 and 12750 ms after the outage has begun.
func TestBackoffEndsWhenPeersRecover(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	const peersBefore = 2 // peers without Redis
	errDial := &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}

	type testCase struct {
		changeAt   time.Duration // when the number of peers without Redis changes
		peersAfter int
		err        error         // of the probes
		worksAt    time.Duration // when the probes begin to succeed
		want       time.Duration // when the breaker closes
	}
	f := func(name string, tc testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				w := newWatched(always(1), func() error {
					if time.Since(start) < tc.worksAt {
						return tc.err
					}
					return nil
				})
				w.MembersWithoutRedis = func() int {
					if time.Since(start) < tc.changeAt {
						return peersBefore
					}
					return tc.peersAfter
				}

				go w.Run(t.Context())
				w.fail(FailuresToOpen, errBroken)
				for !w.IsAvailable() && time.Since(start) < time.Minute {
					time.Sleep(50 * ms)
					synctest.Wait()
				}

				if got := time.Since(start); got != tc.want {
					t.Errorf("the breaker closed after %s, want %s", got, tc.want)
				}
			})
		})
	}

	f("no peer reconnects",
		testCase{peersAfter: 2, err: errDial, worksAt: 9000 * ms, want: 12750 * ms})
	f("a peer loses Redis",
		testCase{changeAt: 9050 * ms, peersAfter: 3, err: errDial, worksAt: 9000 * ms, want: 12750 * ms})
	f("a peer reconnects",
		testCase{changeAt: 9050 * ms, peersAfter: 1, err: ErrLate, worksAt: 9000 * ms, want: 9100 * ms})
	f("a peer reconnects during the minimum backoff",
		testCase{changeAt: 7850 * ms, peersAfter: 1, err: ErrLate, worksAt: 7800 * ms, want: 8000 * ms})
	f("a failed dial is repeated",
		testCase{changeAt: 9050 * ms, peersAfter: 1, err: errDial, worksAt: 10000 * ms, want: 10100 * ms})
	f("a failed dial is repeated for two seconds only",
		testCase{changeAt: 9050 * ms, peersAfter: 1, err: errDial, worksAt: 11000 * ms, want: 15850 * ms})
	f("repeated dials do not lengthen the backoff",
		testCase{changeAt: 550 * ms, peersAfter: 1, err: errDial, worksAt: 3000 * ms, want: 3350 * ms})
	f("a late probe is not repeated",
		testCase{changeAt: 9050 * ms, peersAfter: 1, err: ErrLate, worksAt: 10000 * ms, want: 14100 * ms})
}

func TestIdleNodeNoticesRedisOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWatched(nil, func() error { return errBroken })
		go w.Run(t.Context())
		time.Sleep(FailuresToOpen * time.Second)
		synctest.Wait()
		if w.downs.Load() != 1 {
			t.Errorf("%d outages after %d seconds without Redis, want one", w.downs.Load(), FailuresToOpen)
		}
	})
}

// The breaker does not flap if Redis fails half of the time.
func TestBreakerDoesNotFlap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		half := func(rng *rand.Rand) func() error {
			return func() error { return []error{nil, errBroken}[rng.IntN(2)] }
		}
		rng := rand.New(rand.NewPCG(5, 6))
		call := half(rand.New(rand.NewPCG(7, 8)))
		w := newWatched(rng.Float64, half(rng))
		go w.Run(t.Context())
		for range 60_000 { // one call per millisecond for a minute
			time.Sleep(time.Millisecond)
			synctest.Wait()
			if w.IsAvailable() {
				w.Report(call())
			}
		}
		if n := w.downs.Load(); n < 2 || n > 60 {
			t.Errorf("opened %d times in a minute, want some times, at most once a second", n)
		}
	})
}

func TestReasons(t *testing.T) {
	t.Parallel()
	f := func(err error, want string) {
		t.Helper()
		t.Run(testutil.CaseName(err), func(t *testing.T) {
			t.Helper()
			if got := reasonOf(err); got != want {
				t.Errorf("%v: got %s, want %s", err, got, want)
			}
		})
	}
	f(ErrLate, ReasonTimeout)
	f(&net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}, ReasonTimeout)
	f(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, ReasonConnection)
	f(io.EOF, ReasonConnection)
	f(errors.Join(redis.Nil), ReasonError)
}
