package quota

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// unconfirmedRetry is the retry delay when a quota may have tokens left that only Redis can confirm.
const unconfirmedRetry = 5 * time.Second

// decideLocallyLocked decides a request without Redis. If it admits the request, the next call reports it.
func (s *Set) decideLocallyLocked(c *call, v view) {
	c.allowed = c.fitsLocally(v)

	c.source = limiter.SourceOpen
	for i := range c.items {
		it := &c.items[i]
		if it.counter.isOnlyCount(v) {
			c.source = limiter.SourceLocal
		} else {
			c.source = c.source.AddFallback(it.limit, c.allowed, it.rejects())
		}

		if c.allowed {
			it.counter.add(it.row, it.cost)
		}
		s.noteDirtyLocked(it.counter)
	}
}

// fitsLocally sets the results of all items from what this node knows, and reports whether they admit the request. It
// takes no tokens.
func (c *call) fitsLocally(v view) bool {
	fits := true
	for i := range c.items {
		it := &c.items[i]
		it.decideLocally(v)
		fits = fits && !it.rejects()
	}
	return fits
}

// decideLocally sets the result of an item from what this node knows. It takes no tokens.
func (it *item) decideLocally(v view) {
	counter := it.counter
	limit := it.limit

	// The base cost is enough, because a request never reserves more than is left.
	left := limit.Capacity - counter.known()
	mayFit := it.baseCost <= left

	switch {
	case !limit.IsEnforced():
		it.setResult(mayFit, left-it.cost)

	case counter.isOnlyCount(v) && mayFit:
		it.setResult(true, left-it.cost)

	case counter.isOnlyCount(v):
		it.setResult(false, left)

	case limit.OnRedisDown == limiter.DownOpen && (mayFit || !v.hasRedis):
		// The node admits all that it believes is left, so N nodes can admit up to N times the quota.
		it.setResult(true, left-it.cost)

	case limit.OnRedisDown == limiter.DownOpen:
		it.setResult(false, left)

	case limit.OnRedisDown == limiter.DownClosed:
		it.setResult(false, 0)
		it.result.Unconfirmed = mayFit

	default:
		share := counter.share(limit, it.cost, v.Members)
		if it.cost <= share {
			it.setResult(true, share-it.cost)
		} else {
			it.setResult(false, share)
			it.result.Unconfirmed = mayFit && v.hasRedis
		}
	}

	if it.result.Unconfirmed {
		it.result.RetryAfter = min(unconfirmedRetry, it.result.ResetAfter)
	}
}

// isOnlyCount reports whether the counter has all of the caller's usage, because this is the only node and no Redis is
// configured. Then nothing is down, so [limiter.Limit.OnRedisDown] does not apply.
func (c *counter) isOnlyCount(v view) bool {
	if v.hasRedis || v.Members > 1 {
		return false
	}
	if c.set.disk == nil {
		return true
	}

	_, isLoaded := c.set.disk.saved[c]
	return isLoaded
}

// share returns how many more tokens this node may admit without Redis, for requests of this cost. The result can be
// negative.
//
// The node cannot see what the others admit, so it takes an equal part of what was left in its last reply. Without a
// reply, that is the whole quota. A share is renewed only by a new reply, which includes the usage of the old share.
// So any number of outages add at most one share for each node to the quota. DESIGN.md has the proof.
func (c *counter) share(limit *limiter.Limit, cost, nodes int) int {
	left := limit.Capacity - c.confirmed()

	// If too little is left to divide, each node admits one request. Otherwise no node would admit the last ones.
	share := min(max(left/nodes, cost), left)

	// A refund that was sent frees no tokens here even without a reply, because other nodes may have taken them.
	used := c.reporting + c.unreported + c.failedRefund + c.inherited
	return share - used
}
