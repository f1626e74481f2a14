package limiter

import (
	"cmp"
	"math"
	"time"
)

// Reservation is what an admitted request has taken from one bucket.
//
// The request settles it with [Reservation.Commit], [Reservation.CommitCost] or [Reservation.Refund]. Only the first of
// these calls counts, so nothing is charged or refunded twice. A Reservation belongs to one goroutine.
type Reservation struct {
	Limit *Limit
	Key   string
	// Remaining and ResetAfter describe the bucket after the charge, as in [Decision].
	Remaining  int
	ResetAfter time.Duration

	// BaseCost is [Bucket.Cost]. With [Limit.CostFrom], more may be reserved.
	BaseCost int

	limiter *Limiter // nil: the reservation is settled
	bucket  *bucket
	cost    tokens
	charge  charge
	queued  *item // has the position in the queue; nil: the request did not have to wait
}

// charge is the state of a bucket when a request took its tokens. It bounds a later refund.
type charge struct {
	at          instant
	refundsSeen debt // see [localState]
	nodes       int  // how often the request was charged: once, or once for each node while Redis is down
}

// appendReservations appends what an admitted query has taken.
func (q *query) appendReservations(list []Reservation, l *Limiter, buckets []Bucket) []Reservation {
	for i, b := range buckets {
		it := &q.items[i]
		if !it.result.allowed {
			continue // a shadow limit
		}
		r := Reservation{
			BaseCost:   b.Cost,
			Limit:      it.limit,
			Key:        b.Key,
			Remaining:  int(it.result.remaining),
			ResetAfter: it.result.resetAfter,
			limiter:    l,
			bucket:     it.bucket,
			cost:       it.cost,
			charge:     it.charge,
		}
		if !q.source.Fallback() {
			r.charge.nodes = 1
		}
		if q.isQueued {
			r.queued = it
		}
		list = append(list, r)
	}
	return list
}

// settle returns the limiter, or nil if the reservation was settled before.
func (r *Reservation) settle() *Limiter {
	l := r.limiter
	r.limiter = nil
	return l
}

// Commit leaves the reserved tokens charged.
func (r *Reservation) Commit() { r.settle() }

// CommitCost replaces the reserved tokens with the real cost, see [Limit.CostFrom]. If that is unknown or negative,
// they stay charged. No request costs more than the capacity of the limit.
func (r *Reservation) CommitCost(cost int, isKnown bool) {
	l := r.settle()
	switch {
	case l == nil:
	case !isKnown || cost < 0:
		l.metrics.unknownCosts.Inc()
	default:
		l.store.correct(r, tokens(min(cost, r.Limit.Capacity)), l.view())
	}
}

// CommitEstimate is like [Reservation.CommitCost] for a cost that is only estimated. It counts as an unknown cost.
func (r *Reservation) CommitEstimate(cost int) {
	if r.limiter != nil {
		r.limiter.metrics.unknownCosts.Inc()
	}
	r.CommitCost(cost, true)
}

// Refund returns the tokens of a request that was not served, except for those that time has refilled since. Requests
// behind it in the queue move up.
func (r *Reservation) Refund() {
	l := r.settle()
	if l == nil {
		return
	}
	if call := l.store.refund(r, l.view()); call != nil {
		l.enqueueCall(call)
	}
}

// correct replaces the reserved cost with the real one. Like a refund, it does not return tokens that time
// has refilled.
func (s *store) correct(r *Reservation, cost tokens, v view) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := r.bucket
	difference := r.Limit.debtOf(cost - r.cost)
	b.addUnsynced(max(difference, -r.refundable(r.Limit.debtOf(r.cost), v.now)), v)
	s.noteDirtyLocked(b)
	b.local.noteCost(cost)
}

// refund returns the tokens of a reservation. If other nodes have to learn of it at once, it returns the call that
// tells Redis.
func (s *store) refund(r *Reservation, v view) (call *query) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := r.bucket
	interval := min(r.Limit.interval(), b.limit.interval()) // a reload may have changed the limit
	amount := r.refundable(r.cost.toDebt(interval), v.now)
	b.expireLease(v)
	if !v.Local && r.Limit.canLease() && v.now < b.lease.expiresAt {
		// The next requests can use these tokens without a call. Otherwise a client that is always rejected
		// would cause one each time. A lease has whole tokens, and 99 % of one is enough, because a little
		// of it is always refilled.
		whole := tokens((amount + interval/100) / interval)
		left := b.lease.add(whole, b.limit.interval())
		amount = left.toDebt(interval)
		b.local.countRefund((whole - left).toDebt(interval))
	}
	b.addUnsynced(-amount, v)
	s.noteDirtyLocked(b)
	switch {
	case r.queued == nil || r.Limit.Wait == 0: // no request waits behind this one
		// Until Redis knows, other nodes would reject requests for these tokens: with a quota, until next month.
		if amount > 0 && !v.Local && (r.Limit.Kind == Quota || r.Limit.Strict) {
			call = syncQuery(v, b)
		}
	case v.Local:
		s.moveUpLocked(b.key(), amount.times(b.nodes(v)), v.now, func(other ticket) bool { return other.startsAt > r.queued.ticket.startsAt })
		for _, entry := range s.queues[b.key()] {
			// Otherwise, they would move up again when Redis is back and learns of these tokens.
			entry.item.ticket.position = 0
		}
	default:
		call = syncQuery(v, b)
		// Redis does not know which requests are behind one that this node has admitted locally. So none of
		// them moves up.
		call.items[0].args.Known.Position = cmp.Or(r.queued.ticket.position, math.MaxInt64)
	}
	return call
}

// refundable returns how much of a cost has not been refilled yet.
//
// A bucket that has been full since the charge would look the same without it. Refunding such tokens would
// let clients save them for later, and exceed the burst. So the refund is at most the fewest tokens that
// can have been missing since.
//
// Example: a bucket gets one token per second, and 5 are missing after the charge. Two seconds later, at least 3 still
// are, and a cost of 4 is refunded as 3. If other requests have been refunded 2 in the meantime, only the part of its
// own cost that cannot have been refilled is certain: 2.
//
// The tokens of a queued request only begin to be refilled when it can start. So if its client turns out to be gone at
// that moment, the next request gets them. See TestQueueKeepsRateWhenClientsTimeOut.
func (r *Reservation) refundable(cost debt, now instant) debt {
	if r.Limit.Kind != TokenBucket {
		return cost
	}
	takenAt := r.charge.at
	if r.queued != nil {
		takenAt = max(takenAt, r.queued.ticket.startsAt)
	}
	refilled := debt(now.sub(r.charge.at))
	missing := (debt(r.ResetAfter)-refilled)/debt(r.charge.nodes) - (r.bucket.local.refundsSeen - r.charge.refundsSeen)
	return min(max(missing, cost-debt(now.sub(takenAt)), 0), cost)
}
