package pool

import (
	"sync/atomic"
	"time"
)

const (
	// retryCost is the time in which the budget refills by one retry, even without requests. The budget is measured in
	// time, so this is also what one retry costs.
	retryCost = time.Second
	// MaxRetryBurst is how many retries in a row a full budget allows.
	MaxRetryBurst = 10
)

// RetryBudget limits retries to a fraction of the requests to a pool, so that retries do not multiply the load during
// an outage. It is a token bucket in the form of GCRA: the only state is the time at which the budget is full again.
// Each retry moves that time later by retryCost, and each request moves it earlier by a fraction of retryCost.
type RetryBudget struct {
	origin time.Time
	fullAt atomic.Int64 // nanoseconds after origin
}

// Deposit is called once per request. It adds ratio retries to the budget, so a ratio of 0.2 allows one retry for every
// five requests.
func (r *RetryBudget) Deposit(ratio float64) {
	// If fullAt is not positive, the budget is already full. Skip the atomic write then, so that requests on different
	// cores do not contend for fullAt.
	if r.fullAt.Load() > 0 {
		r.fullAt.Add(-int64(ratio * float64(retryCost)))
	}
}

// TryWithdraw takes one retry from the budget. It returns false if the budget is used up.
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
