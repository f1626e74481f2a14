package limits

import (
	"slices"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// The addresses in [Caller.RelayedFor] can be forged, so they only ever add limits. They choose no key, and they do not
// replace the caller's plan: a client with a small plan could otherwise leave it by sending a header.

// isExemptFrom reports whether a limit does not apply: the body does not meet its if_json, or its except list has all
// addresses of the caller.
func (c *Caller) isExemptFrom(l *Limit) bool {
	if l.readsJSON && !l.condition.Matches(c.Values.JSONFields()) {
		return true
	}
	return l.except.Contains(c.IP) && l.except.ContainsAll(c.RelayedFor)
}

// appendPlans appends the plans whose limits the request must pass: its own, and then the other ones that its relayed
// addresses select. To have no plan counts as one, because a limit with by_plan then has its own number.
func (r *Reservations) appendPlans(plans []Plan) []Plan {
	plans = append(plans, r.Plan())

	for _, addr := range r.caller.RelayedFor {
		plan := r.route.common.planOf(r.caller.Principal, addr)
		if !slices.ContainsFunc(plans, func(other Plan) bool { return other.Name == plan.Name }) {
			plans = append(plans, plan)
		}
	}
	return plans
}

// mergeBuckets leaves one entry for a bucket that several plans share, so that a request is charged to it once. That
// entry has the stricter limit and the higher cost.
func mergeBuckets(buckets []limiter.Bucket) []limiter.Bucket {
	merged := buckets[:0]
	for _, b := range buckets {
		isSame := func(other limiter.Bucket) bool { return other.Limit.ID == b.Limit.ID && other.Key == b.Key }
		i := slices.IndexFunc(merged, isSame)
		if i < 0 {
			merged = append(merged, b)
			continue
		}

		merged[i].Cost = max(merged[i].Cost, b.Cost)
		if isStricter(b.Limit, merged[i].Limit) {
			merged[i].Limit = b.Limit
		}
	}
	return merged
}

// isStricter reports whether a admits fewer requests than b, which has the same buckets.
func isStricter(a, b *limiter.Limit) bool {
	if a.Shadow != b.Shadow {
		return b.Shadow
	}
	return numberOf(a) < numberOf(b)
}
