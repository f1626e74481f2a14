package limiter

import (
	"errors"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

const valuesPerItem = 4 // values that the script returns per bucket, after the time

// reply is what came back for a query.
type reply struct {
	sent  instant
	items []itemReply // one per item that Redis decides
	err   error       // set if any item failed
}

// itemReply is what the script has returned for one bucket, or an error.
type itemReply struct {
	at       unixMicros // when Redis executed the call
	taken    tokens     // 0: there were too few; -1: another bucket had too few
	offset   debt       // what is missing in the bucket afterwards
	refunded debt       // the refund counter of the bucket
	nodes    int        // nodes that recently renewed a lease
	err      error
}

// add adds the result of a call for some items.
func (r *reply) add(items int, values []int64, err error) {
	if want := 1 + valuesPerItem*items; err == nil && len(values) != want {
		err = fmt.Errorf("the script returned %d values, want %d", len(values), want)
	}
	for i := range items {
		it := itemReply{err: err}
		if err == nil {
			v := values[1+valuesPerItem*i:]
			it.at, it.taken, it.nodes = unixMicros(values[0]), tokens(v[0]), int(v[3])
			it.offset, it.refunded = debt(v[1])*microsecond, debt(v[2])*microsecond
		}
		r.items = append(r.items, it)
	}
	r.err = errors.Join(r.err, err)
}

// complete processes the reply to a query. It reports whether a request or a lease still needed it.
func (s *store) complete(q *query, r reply, v view) (needed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updateBucketsLocked(q, &r, v)
	q.hasFailed = r.err != nil
	state := q.state.Load()
	if state == waiting && r.err == nil {
		s.decideByReplyLocked(q, r.sent)
	} else {
		if state == waiting {
			s.decideWithoutReplyLocked(q, v)
		}
		for it := range q.called() {
			it.reconcile(q, v.now)
			s.leaseSurplusLocked(it)
		}
	}
	s.noteQueryLocked(q)
	if state == waiting {
		q.state.Store(decided)
		q.replied <- struct{}{} // from now on, the caller may use the query again
	}
	return state != decidedLocally
}

// updateBucketsLocked updates the buckets with what Redis has returned.
func (s *store) updateBucketsLocked(q *query, r *reply, v view) {
	replies := r.items
	for it := range q.called() {
		b := it.bucket
		answer := &replies[0]
		replies = replies[1:]
		b.redis.finishCall(it.args.Request.Want, it.args.Known.Unsynced)
		it.taken, it.isUncertain = answer.taken, answer.err != nil && !redisclient.WasNotExecuted(answer.err)
		it.finishRenewal(r.sent, answer)
		switch {
		case answer.err == nil:
			if q.state.Load() == waiting && it.taken > 0 && it.limit.Wait > 0 {
				it.ticket = ticketOf(it, answer, v.now)
			}
			b.receipts.confirm(it.args.Receipt)
			b.applyReply(it, r.sent, answer, v)
			s.metrics.reconciled.Add(float64(max(it.args.Known.Unsynced, 0) / it.limit.interval()))
		case q.isAtMostOnce:
			b.receipts.fail(it.args.Receipt, false)
		case it.limit.Kind == Quota:
			changesUsage := it.args.Request.Want > 0 || it.args.Known.Unsynced != 0
			b.receipts.fail(it.args.Receipt, it.isUncertain && changesUsage)
			b.restoreUnsynced(it.args.Known.Unsynced, v)
		case it.isUncertain:
			b.redis.assume(it.args.Known.Unsynced, b.limit, v.now)
		default:
			b.restoreUnsynced(it.args.Known.Unsynced, v)
		}
		if q.state.Load() == decidedLocally {
			// The request has stopped waiting, so Redis may be overloaded. Counting calls twice sends it fewer new ones.
			b.redis.expectAllPending(it.interval)
		}
	}
}

// reconcile compares a local admission with what Redis has taken for it.
func (it *item) reconcile(q *query, now instant) {
	switch {
	case !q.allowed || !it.result.allowed:
	case it.limit.Kind == Quota: // the request is already unsynced
		if it.taken > 0 {
			it.taken -= it.cost
			it.bucket.local.cancelUnsynced(it.limit.debtOf(it.cost), it.bucket.redis.tat)
		}
	case it.taken > 0: // Redis has charged the request
		it.taken = max(it.taken-it.cost, 0)
	case it.isUncertain: // it may have
		it.bucket.redis.assume(it.limit.debtOf(it.cost), it.bucket.limit, now)
	default: // it has not
		it.noteUnsynced(q)
	}
}

// decideByReplyLocked decides a query by the reply of Redis.
func (s *store) decideByReplyLocked(q *query, sent instant) {
	q.allowed = true
	q.source = SourceRedis
	for it := range q.called() {
		q.allowed = q.allowed && (it.taken != 0 || it.limit.Shadow)
	}
	if !q.allowed {
		q.restoreLeases()
	}
	for it := range q.called() {
		if it.taken == 0 {
			it.result = it.rejection(it.availableAt(it.cost).sub(it.limit.clock(sent))-it.maxDelay, sent)
			continue
		}
		if q.allowed {
			it.taken -= it.cost
		}
		s.leaseSurplusLocked(it)
		it.result = it.admission(sent)
	}
	s.enqueueLocked(q)
}

// leaseSurplusLocked adds the tokens that Redis has taken, and that the request has not used, to the lease. Tokens that
// Redis does not count as leased are refunded by the next call.
func (s *store) leaseSurplusLocked(it *item) {
	b := it.bucket
	left := max(it.taken, 0)
	if left > 0 && it.limit.canLease() {
		left = b.lease.add(it.taken, b.limit.interval())
		s.metrics.leaseGranted.Add(float64(it.taken - left))
	}
	b.local.deferRefund(it.limit.debtOf(left))
}
