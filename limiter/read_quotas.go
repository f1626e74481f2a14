package limiter

import (
	"cmp"
	"context"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// earlierCallsPause is the time between two checks whether the calls that a read has overtaken are confirmed.
const earlierCallsPause = 2 * time.Millisecond

// QuotaUsage is what a caller has used of a quota in the current period.
type QuotaUsage struct {
	Used     int // in tokens
	ResetsAt time.Time
}

// ReadQuotas returns the usage of each bucket, or [ErrUsageUnknown] if Redis is configured but does not reply in time.
// The buckets must belong to different quotas.
//
// It reports what this node has admitted, and returns only what Redis has confirmed. So a later read is not lower,
// on whichever node, unless tokens were refunded.
//
// Unlike [Limiter.Refund], it is safe to call for clients: it shares the batches and the timeout of their checks, and
// adds no bucket to the store, where it would evict another. It cannot be canceled, because its call carries usage.
func (l *Limiter) ReadQuotas(buckets []Bucket) ([]QuotaUsage, error) {
	if len(buckets) == 0 {
		return nil, nil
	}

	v := l.view()
	if v.hasRedis && (v.Local || v.isStalled) {
		return nil, ErrUsageUnknown
	}

	wall := l.wallTime(v.now)
	var lookup query
	for i := range buckets {
		lookup.add(l.prefix, &buckets[i], v.now, wall)
	}

	found, call := l.store.startRead(&lookup, v)
	if call != nil {
		isCurrent := l.awaitRead(call) && l.awaitEarlierCalls(call)
		if !isCurrent {
			return nil, ErrUsageUnknown
		}
	}

	usage := make([]QuotaUsage, len(buckets))
	for i, b := range buckets {
		usage[i] = QuotaUsage{Used: l.store.confirmedUsage(found[i], v), ResetsAt: b.Limit.WindowEnd(wall)}
	}
	return usage, nil
}

// startRead returns the bucket for each item of lookup, and the query that syncs them, which is nil if Redis is not
// configured. Known buckets keep their limits. The others are temporary.
func (s *store) startRead(lookup *query, v view) (found []*bucket, call *query) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i := range lookup.items {
		key := lookup.key(i)
		b := cmp.Or(s.buckets.Get(key), s.evicted[string(key)])
		if b == nil {
			b = s.newBucket(key, lookup.items[i].limit)
			b.windowEnd = lookup.items[i].windowEnd
		}
		found = append(found, b)
	}

	if v.hasRedis {
		call = syncQuery(v, found...)
		call.state.Store(reading)
	}
	return found, call
}

// awaitRead sends the query of [store.startRead], and reports whether Redis has replied in time.
func (l *Limiter) awaitRead(q *query) bool {
	l.enqueueCall(q)

	if err := l.health.Await(context.Background(), q.replied, q.timer); err != nil {
		// Abandon the query as a request does, so that its late reply is no success for the circuit breaker.
		l.store.mu.Lock()
		q.state.Store(decidedLocally)
		l.store.mu.Unlock()
		return false
	}
	return !q.hasFailed
}

// awaitEarlierCalls reports whether the calls that began before q are confirmed in time. A background sync uses another
// connection, so q can overtake it, and then lacks the usage that it carries.
func (l *Limiter) awaitEarlierCalls(q *query) bool {
	ctx, cancel := context.WithTimeout(context.Background(), l.redis.Timeout)
	defer cancel()

	for l.store.hasEarlierCharges(q) {
		if !deadline.Sleep(ctx, earlierCallsPause) {
			return false
		}
	}
	return true
}

// hasEarlierCharges reports whether a call that began before q may have usage that Redis has not confirmed.
func (s *store) hasEarlierCharges(q *query) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	for it := range q.called() {
		b := it.bucket
		hasEarlierCall := len(b.receipts.needed) > 0 && b.receipts.needed[0] < it.args.Receipt.ID
		if hasEarlierCall && (b.redis.pendingCharge > 0 || b.receipts.unconfirmed > 0) {
			return true
		}
	}
	return false
}

// confirmedUsage returns the tokens that Redis has charged to a quota, or that this node has if there is no Redis.
func (s *store) confirmedUsage(b *bucket, v view) int {
	s.mu.Lock()
	defer s.mu.Unlock()

	used := b.redisDebt(v.now)
	if !v.hasRedis {
		used = max(b.knownQuotaUsage(), 0)
	}
	return int((used + tokenTime/2) / tokenTime)
}
