package budget

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

func TestBudgetLimitsTheTotalAndEachClient(t *testing.T) {
	t.Parallel()
	alice := netip.MustParseAddr("192.0.2.1")
	bob := netip.MustParseAddr("192.0.2.2")
	unknown := netip.Addr{}
	budget := New("test", Quarter(100), nil) // 100 units in all, and 25 for each client
	acquire := func(client netip.Addr, n int, want error) {
		t.Helper()
		if err := budget.Acquire(client, n); !errors.Is(err, want) {
			t.Errorf("%d more for %v: got %v, want %v", n, client, err, want)
		}
	}

	acquire(alice, 25, nil)
	acquire(alice, 1, ErrPerClient)

	// An unknown address stands for many clients, so only the total applies. That leaves 5 units.
	acquire(unknown, 70, nil)
	acquire(bob, 6, ErrTotal)
	acquire(unknown, 6, ErrTotal)

	// What a client releases, it can take again.
	budget.Release(alice, 5)
	acquire(alice, 5, nil)

	// The new limit has no total. Alice is above her new share already, and Force ignores Bob's.
	budget.SetLimit(Limit{PerClient: 10})
	acquire(alice, 1, ErrPerClient)
	acquire(bob, 10, nil)
	budget.Force(bob, 1)
	if got := budget.Used(); got != 106 { // 25 + 70 + 10 + 1
		t.Errorf("%d in use, want 106", got)
	}

	// Clients that hold nothing are forgotten.
	budget.Release(alice, 25)
	budget.Release(bob, 11)
	budget.Release(unknown, 70)
	if budget.Used() != 0 || len(budget.byClient) != 0 {
		t.Errorf("%d in use by %d clients after everything was released", budget.Used(), len(budget.byClient))
	}
}

// Budgets with the same name share the counter of clients that have exceeded their share.
func TestBudgetsShareOneMetric(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	client := netip.MustParseAddr("192.0.2.1")
	first := New("a", Quarter(8), registry)
	second := New("a", Quarter(8), registry)
	other := New("b", Quarter(8), registry)

	// Of 8 units, a client may hold a quarter, so 3 are too many.
	_ = first.Acquire(client, 3)
	_ = second.Acquire(client, 3)
	_ = other.Acquire(client, 9) // above the total, which is not the client's fault

	if a, b := metric.Value(first.rejected), metric.Value(other.rejected); a != 2 || b != 0 {
		t.Errorf("counted %d and %d rejections, want 2 and 0", a, b)
	}
}
