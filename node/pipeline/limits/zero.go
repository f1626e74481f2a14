package limits

import (
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota"
)

// A caller whose number is 0 is allowed nothing. That needs no count, so it is decided here, before any bucket is
// charged. The result depends neither on Redis nor on on_redis_down, and the request waits in no queue.

// minZeroRetry is the shortest Retry-After of a rate or a concurrency limit of 0. Waiting does not help such a caller,
// so it should not try again every second.
const minZeroRetry = time.Minute

// countsOverage reports whether the limit is a shadow quota, which counts for the bill even beyond a number of 0.
func (a *Allowance) countsOverage() bool { return a.rule.Shadow && a.rule.Kind == limiter.Quota }

// enforceZeros rejects the request if one of r.zeros is not a shadow limit.
func (r *Reservations) enforceZeros() error {
	if len(r.zeros) == 0 {
		return nil
	}
	zeros := r.zeros
	r.zeros = nil

	if !r.caller.IsDryRun {
		for i := range zeros {
			r.recordZero(&zeros[i])
		}
	}

	// As in a check, the limit that rejects for the longest time is reported. Otherwise a monthly quota would promise a
	// reset to a caller who has no credit either.
	var longest *Allowance
	for i := range zeros {
		a := &zeros[i]
		if !a.rule.Shadow && (longest == nil || r.retryAfterZero(a) > r.retryAfterZero(longest)) {
			longest = a
		}
	}
	if longest == nil {
		return nil
	}
	return r.rejectZero(longest)
}

// recordZero tells the metrics, the results of shadow limits and the bill that a request has met a number of 0.
func (r *Reservations) recordZero(a *Allowance) {
	if a.rule.Shadow {
		r.noteShadowRejection(a)
		r.Decision.Allowed = true // there may be no other check
	}
	if a.countsOverage() {
		return // its check does the rest
	}

	r.enforcer.limiter.Count(a.Bucket.Limit, false, limiter.SourceDeny)

	// No rate slows these requests down, so they must not create counts under keys that a client can invent.
	isInvented := func(k key) bool { return !limiter.IsCustomerScope(k.scope) }
	if a.rule.Kind == limiter.Quota && !slices.ContainsFunc(a.rule.keys, isInvented) {
		r.enforcer.quotas.NoteTerms(a.Bucket)
	}
}

// rejectZero records the decision for an allowance of 0, and returns the error for the client.
func (r *Reservations) rejectZero(a *Allowance) error {
	// Only the headers read this copy. No check could use it.
	empty := *a.Bucket.Limit
	empty.Capacity = 0
	empty.Rate = 0
	empty.IsUnlimited = false

	retryAfter := r.retryAfterZero(a)
	r.Decision = limiter.Decision{
		Limit:      &empty,
		Source:     limiter.SourceDeny,
		RetryAfter: retryAfter,
		ResetAfter: retryAfter,
		Took:       r.Decision.Took,
	}
	return r.reject(a)
}

// retryAfterZero returns when a caller with an allowance of 0 should try again, or [limiter.Never].
func (r *Reservations) retryAfterZero(a *Allowance) time.Duration {
	limit := a.Bucket.Limit
	hasClock := r.enforcer != nil // gateway route runs without a node

	switch {
	case limit.Window == limiter.Lifetime && !a.isLowered:
		return limiter.Never // the number is 0 without an override too
	case hasClock && a.Override != nil:
		return r.untilOverrideEnds(a)
	case hasClock && limit.Kind == limiter.Quota:
		now := r.enforcer.now()
		return quota.PeriodAt(limit, now).End.Sub(now)
	}
	return max(limit.Period, minZeroRetry)
}
