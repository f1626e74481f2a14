package budget

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

func TestLimits(t *testing.T) {
	t.Parallel()
	alice := netip.MustParseAddr("192.0.2.1")
	bob := netip.MustParseAddr("192.0.2.2")
	unknown := netip.Addr{}
	b := New("test", Quarter(100), nil)
	acquire := func(client netip.Addr, n int, want error) {
		t.Helper()
		if err := b.Acquire(client, n); !errors.Is(err, want) {
			t.Errorf("%d more for %v: got %v, want %v", n, client, err, want)
		}
	}
	acquire(alice, 25, nil)
	acquire(alice, 1, ErrPerClient)
	acquire(unknown, 70, nil) // it stands for many clients
	acquire(bob, 6, ErrTotal)
	acquire(unknown, 6, ErrTotal)
	b.Release(alice, 5)
	acquire(alice, 5, nil)

	b.SetLimit(Limit{PerClient: 10})
	acquire(alice, 1, ErrPerClient)
	acquire(bob, 10, nil)
	b.Force(bob, 1)
	if got := b.Used(); got != 106 {
		t.Errorf("%d in use, want 106", got)
	}

	b.Release(alice, 25)
	b.Release(bob, 11)
	b.Release(unknown, 70)
	if b.Used() != 0 || len(b.byClient) != 0 {
		t.Errorf("%d in use by %d clients after everything was released", b.Used(), len(b.byClient))
	}
}

func TestBudgetsShareOneMetric(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	client := netip.MustParseAddr("192.0.2.1")
	first := New("a", Quarter(8), registry)
	second := New("a", Quarter(8), registry)
	other := New("b", Quarter(8), registry)

	_ = first.Acquire(client, 3)
	_ = second.Acquire(client, 3)
	_ = other.Acquire(client, 9) // above the total, which is not the client's fault

	if a, b := metric.Value(first.rejected), metric.Value(other.rejected); a != 2 || b != 0 {
		t.Errorf("counted %d and %d rejections, want 2 and 0", a, b)
	}
}
