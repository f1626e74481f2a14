package pool

import (
	"sync/atomic"
	"time"
)

const (
	// retryCost is the price of one retry. The budget regains one retry in this time, even without requests.
	retryCost = time.Second
	// MaxRetryBurst is how many retries in a row a full budget allows.
	MaxRetryBurst = 10
)

// RetryBudget limits retries to a fraction of the requests to a pool, so that retries do not multiply the load during
// an outage. It is a token bucket in the form of GCRA: the only state is the time at which the budget is full again. A
// retry postpones that time, and each request brings it forward.
type RetryBudget struct {
	origin time.Time
	fullAt atomic.Int64 // nanoseconds after origin
}

// Deposit credits one request with a fraction of a retry.
func (r *RetryBudget) Deposit(ratio float64) {
	// If fullAt is not positive, the budget is full. Skipping the write then keeps requests from contending for it.
	if r.fullAt.Load() > 0 {
		r.fullAt.Add(-int64(ratio * float64(retryCost)))
	}
}

// TryWithdraw pays for one retry. It returns false if the budget is used up.
func (r *RetryBudget) TryWithdraw(now time.Time) bool {
	elapsed := now.Sub(r.origin)
	for {
		old := r.fullAt.Load()
		fullAt := max(time.Duration(old), elapsed) + retryCost
		if fullAt-elapsed > MaxRetryBurst*retryCost {
			return false
		}
		if r.fullAt.CompareAndSwap(old, int64(fullAt)) {
			return true
		}
	}
}

// available returns the number of retries that the budget allows now.
func (r *RetryBudget) available(now time.Time) float64 {
	debt := max(time.Duration(r.fullAt.Load())-now.Sub(r.origin), 0)
	return MaxRetryBurst - float64(debt)/float64(retryCost)
}
