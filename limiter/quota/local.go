package quota

import (
	"cmp"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// percentWithoutRedis is how much of a quota all nodes together admit at the start of a Redis outage. It is small,
	// because a node cannot know whether the caller has used up the quota on other nodes.
	percentWithoutRedis = 5
	// unconfirmedRetry is the retry delay when a quota may have tokens left that only Redis can confirm.
	unconfirmedRetry = 5 * time.Second
)

// decideLocallyLocked decides a request without Redis. If it admits the request, the next call reports it.
func (s *Set) decideLocallyLocked(c *call, v view) {
	c.allowed = true
	for i := range c.items {
		it := &c.items[i]
		it.decideLocally(v)
		c.allowed = c.allowed && !it.rejects()
	}

	c.source = limiter.SourceOpen
	for i := range c.items {
		it := &c.items[i]
		c.source = c.source.AddFallback(it.limit, c.allowed, it.rejects())

		if c.allowed {
			it.counter.unreported += it.cost
		}
		s.noteDirtyLocked(it.counter)
	}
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

	case limit.OnRedisDown == limiter.DownOpen && (mayFit || !v.hasRedis):
		// The node admits all that it believes is left, so N nodes can admit up to N times the quota.
		it.setResult(true, left-it.cost)

	case limit.OnRedisDown == limiter.DownOpen:
		it.setResult(false, left)

	case limit.OnRedisDown == limiter.DownClosed:
		it.setResult(false, 0)
		it.result.Unconfirmed = mayFit

	default:
		share := counter.share(limit, it.cost, v)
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

// share returns how many more tokens this node may admit without Redis. It also records that the outage has begun.
//
// However recent the last reply is, the caller may have used up the quota on other nodes since. So the cluster gets
// only a small allowance beyond that reply, plus what the quota allows on average for the duration of the outage.
//
// Repeated outages do not add up to more than the quota. The allowance is counted from the last reply, so a node gets a
// new one only with a new reply, which also shows whether the quota is used up.
func (c *counter) share(limit *limiter.Limit, cost int, v view) int {
	// A small quota still allows one request on each node.
	oneRequestEach := min(cost, limit.Capacity) * v.Members
	ceiling := max(limit.Capacity, oneRequestEach)

	if v.hasRedis {
		c.outageStart = cmp.Or(c.outageStart, v.outageStart)
		partOfWindow := float64(v.now.sub(c.outageStart)) / float64(longestWindow(limit))

		atStart := max(limit.Capacity*percentWithoutRedis/100, oneRequestEach)
		sinceStart := int(float64(limit.Capacity) * partOfWindow)
		ceiling = min(ceiling, c.confirmed()+atStart+sinceStart)
	}

	return c.shareUpTo(ceiling, v.Members)
}

// shareUpTo returns how many more tokens each of the nodes may admit, so that together they stay within a ceiling. This
// node cannot see what the others admit, and assumes that they do the same.
func (c *counter) shareUpTo(ceiling, nodes int) int {
	// A refund that was sent frees no tokens here even without a reply, because other nodes may have taken them.
	own := c.reporting + c.unreported + c.failedRefund
	return (ceiling - c.confirmed() - nodes*own) / nodes
}
