package quota

import (
	"context"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// CheckWithRates finishes the check of a request's rates. If both they and the request's quotas need Redis, it checks
// the quotas in the same script, which takes the tokens from all of these limits or from none. hasQuotas is then true,
// and the decision and the reservations combine the results of [limiter.Limiter.Check] and [Set.Check].
//
// Otherwise the quotas are not charged, and the caller must check them if the rates admit the request.
func (s *Set) CheckWithRates(
	ctx context.Context, rates limiter.Pending, buckets []limiter.Bucket, reserved *[]limiter.Reservation,
) (_ limiter.Decision, hasQuotas bool) {
	if len(buckets) == 0 || !rates.CanJoin() {
		return rates.Finish(ctx, reserved), false
	}

	c := s.calls.Get().(*call)
	if isStarted := s.startWithRates(c, rates, buckets); !isStarted {
		s.recycle(c)
		return rates.Finish(ctx, reserved), false
	}

	if isFinished := s.askRedis(ctx, c); isFinished {
		defer s.recycle(c)
	}

	isRejectedByRate := rates.Rejects()
	ofRates := rates.Finish(ctx, reserved)
	if isRejectedByRate {
		return ofRates, true
	}

	decision := s.finish(c, buckets, reserved)
	decision.Join(&ofRates)
	decision.Shadows = append(ofRates.Shadows, decision.Shadows...)
	decision.Waiter = ofRates.Waiter
	return decision, true
}

// startWithRates prepares c as a call for the rates and the quotas of a request. If the quotas need no call, it returns
// false and decides nothing, because a request must not be billed before its rates have admitted it.
func (s *Set) startWithRates(c *call, rates limiter.Pending, buckets []limiter.Bucket) (isStarted bool) {
	v := s.view()

	_ = s.lockLoaded(buckets, v) // only counts on the disk can fail to load, and those need no call
	defer s.mu.Unlock()
	defer s.trimLocked()

	if s.prepareLocked(c, buckets, v) != limiter.SourceRedis {
		return false
	}

	c.rates = rates
	c.start(v)
	return true
}

// hasRates reports whether the call also checks the rates of its request.
func (c *call) hasRates() bool { return c.rates != limiter.Pending{} }

// rateValues returns how many values the script returns for the rates of the call.
func (c *call) rateValues() int {
	if !c.hasRates() {
		return 0
	}
	return c.rates.Values()
}

// decideWithoutReplyLocked decides a request whose call has failed or is late. If the call has rates, it lets them
// decide with decideRates. Like the script, this node then charges all limits or none.
func (s *Set) decideWithoutReplyLocked(c *call, v view, decideRates func()) {
	if c.hasRates() {
		if !c.fitsLocally(v) {
			c.rates.Veto()
		}

		decideRates()
		if c.rates.Rejects() {
			c.allowed = false
			return
		}
	}

	s.decideLocallyLocked(c, v)
}
