package pool

import (
	"testing"
	"time"
)

// The budget holds up to 10 retries. It refills with each request, and by one retry a second.
func TestRetryBudgetRefills(t *testing.T) {
	t.Parallel()
	now := time.Unix(1000, 0)
	budget := &RetryBudget{origin: now}
	spendAllAndExpect := func(want int) {
		t.Helper()
		got := 0
		for got < 1000 && budget.TryWithdraw(now) { // 1000 only ends the loop if the budget has no limit
			got++
		}
		if got != want {
			t.Errorf("the budget allows %d retries, want %d", got, want)
		}
	}
	spendAllAndExpect(10) // it starts full

	for range 100 {
		budget.Deposit(0.2) // each request adds a fifth of a retry
	}
	spendAllAndExpect(10) // not 20, because it is full at 10

	for range 24 {
		budget.Deposit(0.2)
	}
	spendAllAndExpect(4) // of 4.8

	now = now.Add(2500 * time.Millisecond)
	spendAllAndExpect(3) // of 0.8 + 2.5

	now = now.Add(5 * 365 * 24 * time.Hour) // however long it rests, it holds only 10
	spendAllAndExpect(10)

	now = now.Add(-time.Hour) // setting the clock back does not refill it
	spendAllAndExpect(0)
}
