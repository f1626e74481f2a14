package limiter

import (
	"errors"
	"time"
)

// BucketState is what a caller has used of a limit.
type BucketState struct {
	Capacity   int           // see [Limit.Capacity]
	Used       int           // the tokens used or, for a concurrency limit, the requests in progress
	Remaining  int           // what is left of Capacity
	ResetAfter time.Duration // see [Decision.ResetAfter]
}

// All kinds of limits return these errors when an operator looks up or refunds the usage.
var (
	ErrUsageUnknown      = errors.New("the usage is unknown and was not changed, because Redis is unavailable")
	ErrRefundUnconfirmed = errors.New("the refund was not confirmed by Redis, but may still take effect; " +
		"look up the usage before you repeat it")
)

// State returns what a caller has used. It stores nothing about an unknown caller, on this node or in Redis, so lookups
// evict no bucket.
//
// If Redis is configured, State waits for it, and returns [ErrUsageUnknown] if it gets no reply.
func (l *Limiter) State(b Bucket) (BucketState, error) {
	bucket, isStored := l.store.find(l.newQuery([]Bucket{b}), l.view())

	isCurrent := l.syncNow(bucket, isStored)
	if !isCurrent {
		return BucketState{}, ErrUsageUnknown
	}
	return l.store.state(bucket, l.now()), nil
}

// Refund puts up to n tokens back into a bucket for an operator, and returns the bucket's state afterwards.
//
// If Redis is configured, Refund waits for it. It returns [ErrUsageUnknown] if it could not read the bucket, and
// [ErrRefundUnconfirmed] if Redis has not confirmed the refund.
func (l *Limiter) Refund(b Bucket, n int) (BucketState, error) {
	// Store the bucket, so that this node can restore the refund if Redis loses data.
	bucket := l.store.findOrAdd(l.newQuery([]Bucket{b}), l.view())

	isCurrent := l.syncNow(bucket, true) // read the current usage first, because it caps the refund
	if !isCurrent {
		return BucketState{}, ErrUsageUnknown
	}

	isConfirmed := l.refundOnce(bucket, tokens(n))
	if !isConfirmed {
		return BucketState{}, ErrRefundUnconfirmed
	}
	return l.store.state(bucket, l.now()), nil
}

// find returns the bucket for a query with one item. If there is none, it returns a new one that is not in the store.
func (s *store) find(q *query, v view) (b *bucket, isStored bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	it := &q.items[0]
	b = s.buckets.Get(q.key(0))
	if b == nil {
		return newBucket(q.key(0), it.limit), false
	}

	// Give the bucket its current rate, as its next request would. Otherwise, a lookup would count in the rate from
	// before a reload or an override. But only a request knows the rate in a caller's claim.
	if !it.limit.HasOwnRates {
		b.limit = it.limit
		b.expireLease(v)
		s.noteDirtyLocked(b)
	}
	return b, true
}

// findOrAdd is like [store.find], but adds a new bucket to the store.
func (s *store) findOrAdd(q *query, v view) *bucket {
	if b, isStored := s.find(q, v); isStored {
		return b
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	return s.findLocked(q.key(0), q.items[0].limit, v.now)
}

// syncNow sends one bucket and waits for the reply. It returns false if Redis is configured but has not replied.
func (l *Limiter) syncNow(b *bucket, isStored bool) bool {
	if !l.health.IsAvailable() {
		return l.redis == nil
	}

	v := l.view()
	l.store.mu.Lock()
	q := syncQuery(v, b)
	l.store.mu.Unlock()

	if !isStored {
		// With a renewal, Redis would count each lookup as one more node that uses the bucket.
		q.items[0].args.Lease = leaseArgs{}
		q.isAtMostOnce = true
	}

	l.send([]*query{q})
	return !q.hasFailed
}

// refundOnce refunds tokens for an operator, and reports whether the refund is confirmed. A failed call is not
// repeated: by then, the operator may have looked up the usage on another node, and acted on it.
func (l *Limiter) refundOnce(b *bucket, n tokens) bool {
	v := l.view()
	if l.redis == nil {
		l.store.refundTokens(b, n, v)
		return true
	}

	q := l.store.refundQuery(b, n, v)
	l.send([]*query{q})

	return !q.hasFailed
}

// refundQuery returns the query with which [Limiter.refundOnce] refunds n tokens.
func (s *store) refundQuery(b *bucket, n tokens, v view) *query {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Keep the unsynced usage out of this call, and leave it for the next one. This call is not repeated if it fails,
	// so the usage would be lost.
	unsynced := b.local.takeUnsynced()
	q := syncQuery(v, b)
	b.local.deferCharge(unsynced)

	q.isAtMostOnce = true
	q.items[0].args.Known.Unsynced = -min(b.limit.debtOf(n), b.totalDebt(v.now))

	return q
}

// refundTokens puts up to n tokens back into a bucket on this node, but no more than are missing.
func (s *store) refundTokens(b *bucket, n tokens, v view) {
	s.mu.Lock()
	defer s.mu.Unlock()

	amount := min(b.limit.debtOf(n), b.totalDebt(v.now))
	b.addUnsynced(-amount, v)
	s.noteDirtyLocked(b)
}

// state returns the usage of a bucket, in whole tokens.
func (s *store) state(b *bucket, now instant) BucketState {
	s.mu.Lock()
	defer s.mu.Unlock()

	usedDebt := b.usedDebt(now)
	interval := b.limit.interval()
	capacity := b.limit.Capacity

	// Round up to whole tokens, but ignore a small fraction of one. A node underestimates the TAT by the latency of a
	// call, so even a full refund leaves such a fraction, which would show as one used token.
	sliver := max(min(interval/100, debt(time.Second)), rounding)
	used := int((usedDebt + interval - 1 - sliver) / interval)

	return BucketState{
		Capacity:   capacity,
		Used:       used,
		Remaining:  max(capacity-used, 0),
		ResetAfter: time.Duration(usedDebt),
	}
}
