package pool

import (
	"testing"
	"time"
)

func TestRetryBudgetRefills(t *testing.T) {
	t.Parallel()
	now := time.Unix(1000, 0)
	b := &RetryBudget{origin: now}
	spent := func(want int) {
		t.Helper()
		n := 0
		for n < 1000 && b.TryWithdraw(now) {
			n++
		}
		if n != want {
			t.Errorf("%d retries, want %d", n, want)
		}
	}
	spent(10) // the initial budget
	for range 100 {
		b.Deposit(0.2)
	}
	spent(10) // the budget does not grow beyond that
	for range 24 {
		b.Deposit(0.2)
	}
	spent(4)
	now = now.Add(2500 * time.Millisecond)
	spent(3) // 0.8 were left of the deposits
	now = now.Add(5 * 365 * 24 * time.Hour)
	spent(10)
	now = now.Add(-time.Hour) // if the clock is set back, the budget stays the same
	spent(0)
}
