package quota

import (
	"maps"

	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// account is the [limiter.Account] of a request: the counter that has admitted it, and its row in the history.
type account struct {
	counter *counter
	row     history.RowID
}

// forReservation returns the account as an interface. Without a row, that is the counter, which saves an allocation.
func (a account) forReservation() limiter.Account {
	if a.row == "" {
		return a.counter
	}
	return a
}

// CommitCost implements [limiter.Account] for a request without a row.
func (c *counter) CommitCost(r *limiter.Reservation, cost int, isKnown bool) (charged int) {
	return account{counter: c}.CommitCost(r, cost, isKnown)
}

// Refund implements [limiter.Account] for a request without a row.
func (c *counter) Refund(r *limiter.Reservation) { account{counter: c}.Refund(r) }

// CommitCost implements [limiter.Account]. A cost that an upstream has reported is capped at the whole quota, unless
// the quota rejects nothing.
//
// An unknown cost is charged as the base cost. The reservation is an average of other requests, which must not end up
// on a bill.
func (a account) CommitCost(r *limiter.Reservation, cost int, isKnown bool) (charged int) {
	switch {
	case !isKnown:
		charged = max(r.BaseCost, 1)
	case r.Limit.IsEnforced() && !r.Limit.IsCostMeasured:
		charged = min(cost, r.Limit.Capacity)
	default:
		charged = min(cost, limiter.MaxQuota)
	}

	s := a.counter.set
	if report := s.commitCost(a, r, charged, isKnown); report != nil {
		s.enqueue(report)
	}
	return charged
}

// commitCost replaces a reservation with what the request is charged. If Redis must learn of that at once, it returns
// the report that tells Redis.
func (s *Set) commitCost(a account, r *limiter.Reservation, charged int, isKnown bool) (report *call) {
	v := s.view()

	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.settleLocked(a, r, charged, v)
	if isKnown {
		// One huge stream must not make the next dozens of requests reserve the whole quota.
		c.averageCost = limiter.AddToAverage(c.averageCost, min(charged, r.Limit.Capacity))
	}

	// If the real cost waited for the next sync, a crash would bill a second of finished requests at their estimates.
	isUrgent := r.Limit.IsStrict() && c.hasUnreported()
	if isUrgent && !v.Local {
		return startReport(v, c)
	}
	return nil
}

// Refund implements [limiter.Account].
func (a account) Refund(r *limiter.Reservation) {
	s := a.counter.set
	if report := s.refund(a, r, s.view()); report != nil {
		s.enqueue(report)
	}
}

// refund puts back the tokens of a reservation. If other nodes must learn of that at once, it returns the report that
// tells Redis.
func (s *Set) refund(a account, r *limiter.Reservation, v view) (report *call) {
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.settleLocked(a, r, 0, v)

	// Until Redis knows of the refund, other nodes reject the requests that need its tokens, and tell their clients to
	// come back next month. But Redis need not know of a refund that only cancels unreported usage.
	isUrgent := r.Limit.IsStrict() || c.unreported < 0
	if isUrgent && !v.Local {
		return startReport(v, c)
	}
	return nil
}

// settleLocked replaces the tokens that a request has reserved with what it is charged, and returns the counter that
// has changed.
//
// That is the counter of the period in which the request has begun, unless that period is closed. It may then have been
// invoiced, so nobody would pay for a charge to it, and the current period is charged instead.
func (s *Set) settleLocked(a account, r *limiter.Reservation, charged int, v view) *counter {
	c := a.counter
	row := a.row

	reserved := r.Cost()
	if r.Limit.CostFrom != "" {
		reserved = s.takeEstimateLocked(a, reserved)
	}

	var settled *counter
	if c.period.isClosed(v.date) {
		bucket := limiter.Bucket{Limit: r.Limit, Key: r.Key}
		_, bucket.Route, bucket.Split = row.Parts()

		settled = s.useLocked(bucket, v)
		settled.lastRequest.inherit(c.lastRequest)
		row = settled.rowOf(bucket, v)

		// A closed period that is only in memory is on no bill, so what was reserved there no longer counts.
		if s.redis == nil && s.disk == nil {
			reserved = 0
		}
	} else {
		settled = s.currentLocked(c)
	}

	settled.add(row, charged-reserved)
	s.noteDirtyLocked(settled)
	return settled
}

// noteEstimate records the tokens that a request has reserved because its real cost is not known yet.
func (s *store) noteEstimate(a account, tokens int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.estimates[a] += tokens
}

// takeEstimateLocked undoes [store.noteEstimate], and returns how many of the tokens are still reserved.
func (s *store) takeEstimateLocked(a account, tokens int) (reserved int) {
	reserved = min(tokens, s.estimates[a])

	s.estimates[a] -= reserved
	if s.estimates[a] == 0 {
		delete(s.estimates, a)
	}
	return reserved
}

// refundOldEstimates refunds what running requests have reserved in periods that have ended. These tokens no longer
// hold other requests back. And a stream can outlast the export, which must not bill the caller's average for it.
func (s *Set) refundOldEstimates() {
	date := s.redisTime(s.now())

	s.mu.Lock()
	defer s.mu.Unlock()

	for a := range fairmap.Yielding(&s.mu, maps.Keys(s.estimates)) {
		c := a.counter
		if date.Before(c.period.End) || c.period.isClosed(date) {
			continue
		}

		stored := s.currentLocked(c)
		stored.add(a.row, -s.estimates[a])
		s.noteDirtyLocked(stored)
		delete(s.estimates, a)
	}
}
