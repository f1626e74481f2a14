package pool

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// limitOf returns settings with n connections and the longest wait_ms. The queue also has room for n requests.
func limitOf(n int) ConnectionsConfig { return ConnectionsConfig{Max: n, WaitMS: maxDurationMS} }

// noWait is the time that a request has left if it cannot wait for a connection.
const noWait = 0

// anyClient is an unknown client, to which no limit per client applies.
var anyClient netip.Addr

// newFullLimiter returns a limiter for n connections, all of which are in use.
func newFullLimiter(t *testing.T, n int) *ConnLimiter {
	limiter := NewConnLimiter(limitOf(n), nil)
	for range n {
		testutil.Must(limiter.Acquire(t.Context(), anyClient, noWait))
	}
	return limiter
}

func TestConnLimiterServesInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limiter := newFullLimiter(t, 2)

		// Two requests fill the queue, so a third one is rejected.
		var served []string
		for _, name := range []string{"first", "second"} {
			go func() {
				if _, err := limiter.Acquire(t.Context(), anyClient, time.Hour); err != nil {
					t.Error(err)
				}
				served = append(served, name)
			}()
			synctest.Wait()
		}
		if _, err := limiter.Acquire(t.Context(), anyClient, time.Hour); !errors.Is(err, errQueueFull) {
			t.Errorf("got %v, want the queue to be full", err)
		}

		// Both connections are released, and each goes straight to a waiting request. So two stay in use.
		for range 2 {
			limiter.Release(anyClient)
			synctest.Wait()
		}

		if want := []string{"first", "second"}; !slices.Equal(served, want) {
			t.Errorf("served %q, want %q", served, want)
		}
		if got := limiter.InUse(); got != 2 {
			t.Errorf("%d connections are in use, want 2", got)
		}
	})
}

func TestRequestLeavesTheQueueWhenItsTimeIsUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limiter := newFullLimiter(t, 1)
		checkTimesOut := func(ctx context.Context, timeLeft, wantAfter time.Duration) {
			t.Helper()
			start := time.Now()
			waited, err := limiter.Acquire(ctx, anyClient, timeLeft)
			if took := time.Since(start); !errors.Is(err, errAcquireTimeout) || took != wantAfter || waited != took {
				t.Errorf("got %v after %v (reported as %v), want a timeout after %v", err, took, waited, wantAfter)
			}
			if n := len(limiter.waiters); n != 0 {
				t.Errorf("%d requests are left in the queue", n)
			}
		}

		checkTimesOut(t.Context(), noWait, 0)
		checkTimesOut(t.Context(), time.Second, time.Second)

		// The end of the context also ends the wait, although the request has an hour left.
		endsInASecond, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		checkTimesOut(endsInASecond, time.Hour, time.Second)

		// None of these requests takes the connection that a higher limit adds.
		limiter.configure(limitOf(2))
		if _, err := limiter.Acquire(t.Context(), anyClient, noWait); err != nil {
			t.Errorf("after the limit grew: got %v, want a connection", err)
		}
	})
}

func TestHigherConnLimitServesWaiters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limiter := newFullLimiter(t, 1)
		isServed := false
		go func() {
			_, err := limiter.Acquire(t.Context(), anyClient, time.Hour)
			isServed = err == nil
		}()
		synctest.Wait()

		limiter.configure(limitOf(2))
		synctest.Wait()

		if !isServed {
			t.Error("the queued request still waits")
		}
	})
}

// Every waiting request is served, and the number of connections never exceeds the limit.
func TestConnLimiterUnderContention(t *testing.T) {
	t.Parallel()
	const limit = 3
	limiter := NewConnLimiter(limitOf(limit), nil)

	var workers sync.WaitGroup
	for range 2 * limit { // as many as may be active and waiting
		workers.Go(func() {
			for range 2000 {
				if _, err := limiter.Acquire(context.Background(), anyClient, time.Minute); err != nil {
					t.Error(err)
					return
				}
				if n := limiter.InUse(); n > limit {
					t.Errorf("%d connections are in use, want at most %d", n, limit)
				}
				limiter.Release(anyClient)
			}
		})
	}
	workers.Wait()

	if limiter.InUse() != 0 || len(limiter.waiters) != 0 {
		t.Errorf("%d in use and %d queued are left, want none", limiter.InUse(), len(limiter.waiters))
	}
}

func BenchmarkConnLimiter(b *testing.B) {
	limiter := NewConnLimiter(limitOf(100), nil)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := limiter.Acquire(context.Background(), netip.Addr{}, time.Second); err != nil {
			b.Fatal(err)
		}
		limiter.Release(netip.Addr{})
	}
}
