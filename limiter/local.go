package limiter

import (
	"cmp"
	"time"
)

const (
	// quotaPercentWithoutRedis is how much of a quota all nodes together admit at once without Redis. More would give
	// every caller with an exhausted quota a fresh one during an outage.
	quotaPercentWithoutRedis = 5
	// unconfirmedRetry is the retry delay when a quota may have tokens left that only Redis can confirm.
	unconfirmedRetry = 5 * time.Second
	// DefaultRetry is the retry delay when the wait cannot be predicted: until a request ends, or until Redis is
	// available for a limit that fails closed without it.
	DefaultRetry = time.Second

	// settleTime is how long a caller must have used one node only, before that node admits the whole rate
	// without Redis.
	settleTime = 2 * leaseTime
	// Such a caller can pause for pauseTime, or until pauseTokens are refilled if that takes longer.
	pauseTime   = int64(time.Minute)
	pauseTokens = 10
)

// decideLocallyLocked decides a query without Redis. It charges each request once for each node that uses the bucket,
// as if all had admitted one. The caller must note what is unsynced.
func (s *store) decideLocallyLocked(q *query, v view) {
	q.allowed, q.source = true, SourceOpen
	for i := range q.items {
		it := &q.items[i]
		it.result = it.localResult(v)
		q.allowed = q.allowed && (it.result.allowed || it.limit.Shadow)
	}
	for i := range q.items {
		it, b := &q.items[i], q.items[i].bucket
		switch {
		case !q.allowed && !it.result.allowed && it.limit.OnRedisDown == DownClosed:
			q.source = SourceClosed
		case q.source == SourceOpen && (!q.allowed || it.limit.OnRedisDown != DownOpen):
			q.source = SourceLocal
		}
		if q.allowed && it.result.allowed {
			interval, _ := it.limit.share(1, b.nodes(v), it.cost)
			b.tat = it.limit.clock(v.now) + b.refillTime(v.now) + times(interval, it.cost)
		}
	}
	s.enqueueLocked(q)
}

// noteUnsynced notes that Redis must still be charged for an item, if the request was admitted.
func (it *item) noteUnsynced(q *query) {
	if q.allowed && it.result.allowed {
		it.bucket.unsynced += times(it.limit.interval(), it.cost)
	}
}

// localResult is GCRA for the share of this node. It takes no tokens.
func (it *item) localResult(v view) result {
	b, limit := it.bucket, it.limit
	interval, burstOffset := limit.share(1, b.nodes(v), it.cost)
	b.rescale(v)
	// The limit may have been lowered.
	b.tat = min(b.tat, limit.clock(v.now)+scale(limit.maxOffset(), float64(b.nodes(v))))
	before := b.refillTime(v.now)
	after := before + times(interval, it.cost)

	isUnconfirmed := limit.Kind == Quota && v.hasRedis
	if isUnconfirmed {
		b.outageStart = cmp.Or(b.outageStart, v.outageStart)
		burstOffset = min(burstOffset, b.quotaWithoutRedis(times(interval, it.cost), v.now))
	}
	r := result{remaining: tokens(burstOffset-before, interval), resetAfter: b.resetAfter(before, v.now)}
	switch delay := after - burstOffset; {
	case limit.OnRedisDown == DownClosed:
		r.remaining, r.retryAfter = 0, DefaultRetry
	case limit.OnRedisDown == DownOpen || delay <= max(it.maxDelay, 0):
		if delay > 0 && limit.OnRedisDown != DownOpen {
			it.ticket = ticket{startsAt: v.now + delay}
		}
		return result{allowed: true, remaining: tokens(burstOffset-after, interval), resetAfter: b.resetAfter(after, v.now)}
	default:
		r.retryAfter = b.retryAfter(delay-max(it.maxDelay, 0), v.now)
	}
	if isUnconfirmed {
		r.retryAfter = r.resetAfter
		if b.redis.tat+b.unsynced+times(tokenTime, it.cost) <= limit.burstOffset()+rounding { // not known to be used up
			r.unconfirmed, r.retryAfter = true, min(unconfirmedRetry, r.resetAfter)
		}
	}
	return r
}

// quotaWithoutRedis returns up to which TAT the cluster may use a quota during an outage: a small part beyond the last
// reply, but at least one request for each node, plus what the quota allows on average for the time of the outage.
// However recent that reply is, the caller may have used up the quota on other nodes since.
//
// Several outages do not add up. Only a reply grants the part again, and it also reveals that the quota is used up.
func (b *bucket) quotaWithoutRedis(oneRequestEach, now int64) int64 {
	quota := b.limit.burstOffset()
	outage := float64(now-b.outageStart) / float64(b.limit.longestWindow())
	return b.redis.readTAT + max(quota/100*quotaPercentWithoutRedis, oneRequestEach) + scale(quota, outage)
}

// nodes returns the divisor of the bucket without Redis: the number of nodes that use it, if the count in the last
// reply is still valid, and otherwise the number of members.
//
// The nodes that take more than 1/N add up to the limit at most, because each of them has counted all others. Of any
// two, the node with the later reply has counted the other, because Redis counts a node for as long as that node trusts
// its own reply. So it has seen several nodes, and has been using the bucket since before the earlier reply, see
// [lease.settledAt].
func (b *bucket) nodes(v view) int {
	r, l := &b.redis, &b.lease
	if r.nodes == 0 || r.nodes >= v.Members || r.readAt < l.settledAt(r.nodes) ||
		l.isIdle(v.outageStart, min(l.idleTimeout, b.limit.idleTimeout())) { // a reload may have shortened it
		return v.Members
	}
	return r.nodes
}

// idleTimeout returns for how long after its last call a node counts as using a bucket. It covers the longest pause of
// a caller, and the time before it in which a lease has made calls unnecessary. It is a multiple of leaseTime.
//
// A caller who pauses until the bucket is full does not need the whole rate. Large buckets allow less than
// that, because Redis must remember every caller for that long, and a node that the caller has left keeps
// its share meanwhile.
func (l *Limit) idleTimeout() int64 {
	pause := min(l.burstOffset(), max(pauseTime, times(l.interval(), pauseTokens)))
	withoutCall := leaseTime - keepAliveTime
	return (pause + withoutCall + leaseTime - 1) / leaseTime * leaseTime
}

// rescale corrects the TAT after the number of nodes has changed.
func (b *bucket) rescale(v view) {
	start, nodes := max(b.redis.tat, b.limit.clock(v.now)), b.nodes(v)
	if b.scaledFor != 0 && b.scaledFor != nodes && b.tat > start {
		b.tat = start + scale(b.tat-start, float64(nodes)/float64(b.scaledFor))
	}
	b.scaledFor = nodes
}
