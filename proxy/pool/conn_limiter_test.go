package pool

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func limitOf(n int) ConnectionsConfig { return ConnectionsConfig{Max: n, WaitMS: maxDurationMS} }

func TestConnLimiterServesInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := NewConnLimiter(limitOf(2), nil)
		for range 2 {
			if _, err := g.Acquire(t.Context(), netip.Addr{}, 0); err != nil {
				t.Fatal(err)
			}
		}
		var order []int
		for i := range 2 {
			go func() {
				if _, err := g.Acquire(t.Context(), netip.Addr{}, time.Hour); err != nil {
					t.Error(err)
				}
				order = append(order, i)
			}()
			synctest.Wait()
		}
		if _, err := g.Acquire(t.Context(), netip.Addr{}, time.Hour); !errors.Is(err, errQueueFull) {
			t.Errorf("got %v, want the queue to be full", err)
		}
		g.Release(netip.Addr{})
		synctest.Wait()
		g.Release(netip.Addr{})
		synctest.Wait()
		if len(order) != 2 || order[0] != 0 {
			t.Errorf("got %v", order)
		}
		if got := g.inUse.Load(); got != 2 {
			t.Errorf("%d are in use", got)
		}
	})
}

func TestConnLimiterWaitEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := NewConnLimiter(limitOf(1), nil)
		g.inUse.Add(1)
		expectTimeout := func(ctx context.Context, wait, want time.Duration) {
			t.Helper()
			start := time.Now()
			waited, err := g.Acquire(ctx, netip.Addr{}, wait)
			if !errors.Is(err, errAcquireTimeout) || time.Since(start) != want || waited != want {
				t.Errorf("got %v after %v", err, time.Since(start))
			}
			if n := len(g.waiters); n != 0 {
				t.Errorf("%d are left in the queue", n)
			}
		}
		expectTimeout(t.Context(), 0, 0)
		expectTimeout(t.Context(), time.Second, time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		expectTimeout(ctx, time.Hour, time.Second)
		g.configure(limitOf(2))
		if _, err := g.Acquire(t.Context(), netip.Addr{}, 0); err != nil {
			t.Errorf("got %v after the limit grew", err)
		}
	})
}

func TestHigherConnLimitServesWaiters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := NewConnLimiter(limitOf(1), nil)
		g.inUse.Add(1)
		in := false
		go func() {
			_, err := g.Acquire(t.Context(), netip.Addr{}, time.Hour)
			in = err == nil
		}()
		synctest.Wait()
		g.configure(limitOf(2))
		synctest.Wait()
		if !in {
			t.Error("the queued request still waits")
		}
	})
}

// Every waiting request is served, and the number of connections never exceeds the limit.
func TestConnLimiterUnderContention(t *testing.T) {
	t.Parallel()
	g := NewConnLimiter(limitOf(3), nil)
	done := make(chan struct{})
	for range 6 { // as many as may be active and waiting
		go func() {
			defer func() { done <- struct{}{} }()
			for range 2000 {
				if _, err := g.Acquire(context.Background(), netip.Addr{}, time.Minute); err != nil {
					t.Error(err)
					return
				}
				if n := g.inUse.Load(); n > 3 {
					t.Errorf("%d are in use", n)
				}
				g.Release(netip.Addr{})
			}
		}()
	}
	for range 6 {
		<-done
	}
	if g.inUse.Load() != 0 || len(g.waiters) != 0 {
		t.Errorf("%d in use and %d queued are left", g.inUse.Load(), len(g.waiters))
	}
}

func BenchmarkConnLimiter(b *testing.B) {
	g := NewConnLimiter(limitOf(100), nil)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := g.Acquire(context.Background(), netip.Addr{}, time.Second); err != nil {
			b.Fatal(err)
		}
		g.Release(netip.Addr{})
	}
}
