package quota

import "github.com/go-api-gateway-pro/gateway/limiter"

// A counter is the [limiter.Account] of the reservations that it has admitted.

// CommitCost implements [limiter.Account]. One request costs at most the whole quota, unless the quota rejects nothing.
//
// An unknown cost is charged as the base cost. The reservation is an average of other requests, which must not end up
// on a bill.
func (c *counter) CommitCost(r *limiter.Reservation, cost int, isKnown bool) (charged int) {
	switch {
	case !isKnown:
		charged = max(r.BaseCost, 1)
	case r.Limit.IsEnforced():
		charged = min(cost, r.Limit.Capacity)
	default:
		charged = min(cost, limiter.MaxQuota)
	}

	s := c.set
	s.mu.Lock()
	defer s.mu.Unlock()

	counter := s.currentLocked(c)
	counter.unreported += charged - r.Cost()
	s.noteDirtyLocked(counter)

	if isKnown {
		counter.averageCost = limiter.AddToAverage(counter.averageCost, charged)
	}
	return charged
}

// Refund implements [limiter.Account].
func (c *counter) Refund(r *limiter.Reservation) {
	s := c.set
	if report := s.refund(c, r, s.view()); report != nil {
		s.enqueue(report)
	}
}

// refund puts back the tokens of a reservation. If other nodes must learn of that at once, it returns the report that
// tells Redis.
func (s *Set) refund(c *counter, r *limiter.Reservation, v view) (report *call) {
	s.mu.Lock()
	defer s.mu.Unlock()

	c = s.currentLocked(c)
	c.unreported -= r.Cost()
	s.noteDirtyLocked(c)

	// Until Redis knows of the refund, other nodes reject the requests that need its tokens, and tell their clients to
	// come back next month. But Redis need not know of a refund that only cancels unreported usage.
	isUrgent := r.Limit.Strict || c.unreported < 0
	if isUrgent && !v.Local {
		return startReport(v, c)
	}
	return nil
}
