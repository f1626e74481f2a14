package proxy

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

func newConnLimiter(limit int) *connLimiter {
	g := &connLimiter{clients: new(budget.Budget)}
	g.resize(ConnectionsConfig{Max: limit})
	return g
}

func TestConnLimiterServesInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newConnLimiter(2)
		for range 2 {
			if err := g.acquire(t.Context(), netip.Addr{}, 0); err != nil {
				t.Fatal(err)
			}
		}
		var order []int
		for i := range 2 {
			go func() {
				if err := g.acquire(t.Context(), netip.Addr{}, time.Hour); err != nil {
					t.Error(err)
				}
				order = append(order, i)
			}()
			synctest.Wait()
		}
		if err := g.acquire(t.Context(), netip.Addr{}, time.Hour); !errors.Is(err, errTooManyWaiting) {
			t.Errorf("got %v, want the line to be full", err)
		}
		g.release(netip.Addr{})
		synctest.Wait()
		g.release(netip.Addr{})
		synctest.Wait()
		if len(order) != 2 || order[0] != 0 {
			t.Errorf("got %v", order)
		}
		if got := g.inUse.Load(); got != 2 {
			t.Errorf("%d are inside", got)
		}
	})
}

func TestConnLimiterWaitEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newConnLimiter(1)
		g.inUse.Add(1)
		f := func(ctx context.Context, wait, want time.Duration) {
			t.Helper()
			start := time.Now()
			if err := g.acquire(ctx, netip.Addr{}, wait); !errors.Is(err, errAcquireTimeout) || time.Since(start) != want {
				t.Errorf("got %v after %v", err, time.Since(start))
			}
			if n := g.numWaiting.Load(); n != 0 {
				t.Errorf("%d are left in line", n)
			}
		}
		f(t.Context(), 0, 0)
		f(t.Context(), time.Second, time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		f(ctx, time.Hour, time.Second)
		g.resize(ConnectionsConfig{Max: 2})
		if err := g.acquire(t.Context(), netip.Addr{}, 0); err != nil {
			t.Errorf("got %v after the limit grew", err)
		}
	})
}

func TestHigherConnLimitServesWaiters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newConnLimiter(1)
		g.inUse.Add(1)
		in := false
		go func() { in = g.acquire(t.Context(), netip.Addr{}, time.Hour) == nil }()
		synctest.Wait()
		g.resize(ConnectionsConfig{Max: 2})
		synctest.Wait()
		if !in {
			t.Error("the one in line still waits")
		}
	})
}

// Every waiting request is served, and the number of connections never exceeds the limit.
func TestConnLimiterUnderContention(t *testing.T) {
	t.Parallel()
	g := newConnLimiter(3)
	done := make(chan struct{})
	for range 6 { // as many as may be active and waiting
		go func() {
			defer func() { done <- struct{}{} }()
			for range 2000 {
				if err := g.acquire(context.Background(), netip.Addr{}, time.Minute); err != nil {
					t.Error(err)
					return
				}
				if n := g.inUse.Load(); n > 3 {
					t.Errorf("%d are inside", n)
				}
				g.release(netip.Addr{})
			}
		}()
	}
	for range 6 {
		<-done
	}
	if g.inUse.Load() != 0 || g.numWaiting.Load() != 0 {
		t.Errorf("%d inside and %d in line are left", g.inUse.Load(), g.numWaiting.Load())
	}
}

func BenchmarkConnLimiter(b *testing.B) {
	g := newConnLimiter(100)
	b.ReportAllocs()
	for b.Loop() {
		if err := g.acquire(context.Background(), netip.Addr{}, time.Second); err != nil {
			b.Fatal(err)
		}
		g.release(netip.Addr{})
	}
}
