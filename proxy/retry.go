package proxy

import (
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"
)

const (
	// maxBackoff limits the wait between attempts.
	maxBackoff = 10 * time.Second
	// minTimeFraction is the part of timeout_ms that an attempt must have had before its timeout counts
	// as a failure of the upstream: a tenth.
	minTimeFraction = 10
)

// canResend reports whether a request can be sent again after a pooled connection broke. The upstream
// may have received it, so without configured retries only methods that change nothing qualify.
func (f *forwardCall) canResend() bool {
	h := &f.ex.outbound.Header
	isSafe := h.IsGet() || h.IsHead() || h.IsOptions()
	return f.retryable && (isSafe || f.config.Retry.Attempts > 0)
}

// waitForRetry returns false if the request must not be retried. Otherwise it waits for the backoff
// time, or until the context ends.
func (f *forwardCall) waitForRetry() bool {
	if !f.canRetry() {
		return false
	}
	wait := f.backoffTime()
	if time.Until(f.deadline) <= wait {
		return false
	}
	if !f.current.pool.retryBudget.tryWithdraw(f.backends.options.Now()) && !f.switchToBackup() {
		f.current.pool.metrics.budgetExhausted.Inc()
		return false
	}
	select {
	case <-time.After(wait):
	case <-f.ctx.Done():
	}
	return true
}

// canRetry reports whether an attempt is left and the request can safely be sent again.
func (f *forwardCall) canRetry() bool {
	if f.result.Tries > f.config.Retry.Attempts || f.ctx.Err() != nil {
		return false
	}
	switch f.last.outcome {
	case dialFailed, noFreeConn:
		return true
	case failedBeforeWrite:
		return !f.isUpload
	case failedBeforeResponse, timedOut:
		return f.retryable
	case answered:
		return f.retryable && slices.Contains(f.config.Retry.Statuses, f.last.status)
	}
	return false
}

// switchToBackup lets only a backup get the next attempt, if one was not tried yet. This needs no retry budget, because it adds no load to
// the failing upstream. Otherwise, most requests in progress would be lost when an upstream dies.
func (f *forwardCall) switchToBackup() bool {
	f.onlyBackups = f.hasBackups && slices.ContainsFunc(f.candidateSet.all, func(c *candidate) bool {
		return c.upstream.isBackup && !f.wasTried(c.backend) && c.breaker.AdmitsAll()
	})
	return f.onlyBackups
}

func (f *forwardCall) hasUntriedBackends() bool {
	return len(f.candidateSet.all) > f.result.Tries
}

// tryDeadline returns the deadline of one attempt. If another backend can be tried afterwards, it
// is half of the remaining time.
func (f *forwardCall) tryDeadline() time.Time {
	limit := time.Duration(f.config.Retry.TryTimeoutMS) * time.Millisecond
	canTryAnother := f.retryable && f.result.Tries <= f.config.Retry.Attempts && f.hasUntriedBackends()
	if limit == 0 && !canTryAnother {
		return f.deadline
	}
	now := time.Now()
	left := f.deadline.Sub(now)
	if limit > 0 {
		return now.Add(min(left, limit))
	}
	return now.Add(left / 2)
}

// backoffTime returns a random wait with exponential growth. If no other backend is left, it is at
// least the Retry-After of the response.
func (f *forwardCall) backoffTime() time.Duration {
	limit := min(f.backoff<<(f.result.Tries-1), maxBackoff)
	wait := time.Duration(f.backends.options.Rand() * float64(limit))
	if f.last.outcome == answered && !f.hasUntriedBackends() {
		wait = max(wait, retryAfter(&f.ex.Response.Header, f.backends.options.Now()))
	}
	return wait
}

// retryAfter parses the Retry-After header. It returns 0 if the header is missing or invalid.
func retryAfter(h *fasthttp.ResponseHeader, now time.Time) time.Duration {
	value := h.Peek("Retry-After")
	if seconds, err := strconv.ParseUint(string(value), 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := fasthttp.ParseHTTPDate(value); err == nil {
		return max(at.Sub(now), 0)
	}
	return 0
}

const (
	// retryCost is the number of tokens for one retry. Each request adds budget_ratio times this
	// number.
	retryCost = 1000
	// maxBudget allows 10 retries in a row, even with few requests.
	maxBudget    = 10 * retryCost
	budgetRefill = retryCost // per second: one retry
)

// retryBudget limits retries to a fraction of the requests to an upstream, so that retries do not
// multiply the load during an outage. While the budget is full, a request costs one atomic load.
type retryBudget struct {
	tokens     atomic.Int64
	lastRefill atomic.Int64 // Unix time in nanoseconds
}

func newRetryBudget(now time.Time) *retryBudget {
	b := &retryBudget{}
	b.tokens.Store(maxBudget)
	b.lastRefill.Store(now.UnixNano())
	return b
}

// deposit adds the tokens of one request.
func (r *retryBudget) deposit(ratio float64) { r.add(int64(ratio * retryCost)) }

func (r *retryBudget) add(amount int64) {
	for {
		left := r.tokens.Load()
		if left >= maxBudget {
			return
		}
		if r.tokens.CompareAndSwap(left, min(left+amount, maxBudget)) {
			return
		}
	}
}

// available returns the current tokens without changing the budget.
func (r *retryBudget) available(now time.Time) int64 {
	elapsed := min(max(now.UnixNano()-r.lastRefill.Load(), 0), int64(time.Minute))
	return min(r.tokens.Load()+elapsed*budgetRefill/int64(time.Second), maxBudget)
}

// tryWithdraw takes the tokens of one retry. It returns false if there are too few.
func (r *retryBudget) tryWithdraw(now time.Time) bool {
	last := r.lastRefill.Load()
	elapsed := min(now.UnixNano()-last, int64(time.Minute)) // enough to fill the budget, and avoids an overflow
	if refill := elapsed * budgetRefill / int64(time.Second); refill > 0 && r.lastRefill.CompareAndSwap(last, now.UnixNano()) {
		r.add(refill)
	}
	for {
		left := r.tokens.Load()
		if left < retryCost {
			return false
		}
		if r.tokens.CompareAndSwap(left, left-retryCost) {
			return true
		}
	}
}
