package limiter

import (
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
	pauseTime   = time.Minute
	pauseTokens = 10
)

// decideLocallyLocked decides a query without Redis. It charges each request once for each node that uses the bucket,
// as if all had admitted one. The caller must note what is unsynced.
func (s *store) decideLocallyLocked(q *query, v view) {
	q.allowed = true
	q.source = SourceOpen
	for i := range q.items {
		it := &q.items[i]
		it.result = it.localResult(v)
		q.allowed = q.allowed && (it.result.allowed || it.limit.Shadow)
	}
	for i := range q.items {
		it := &q.items[i]
		b := q.items[i].bucket
		switch {
		case !q.allowed && !it.result.allowed && it.limit.OnRedisDown == DownClosed:
			q.source = SourceClosed
		case q.source == SourceOpen && (!q.allowed || it.limit.OnRedisDown != DownOpen):
			q.source = SourceLocal
		}
		if q.allowed && it.result.allowed {
			interval, _ := it.limit.share(1, b.nodes(v), it.cost)
			b.local.setDebt(b.totalDebt(v.now)+it.cost.toDebt(interval), it.limit.clock(v.now))
		}
	}
	s.enqueueLocked(q)
}

// noteUnsynced notes that Redis must still be charged for an item, if the request was admitted.
func (it *item) noteUnsynced(q *query) {
	if q.allowed && it.result.allowed {
		it.bucket.local.deferCharge(it.limit.debtOf(it.cost))
	}
}

// localResult is GCRA for the share of this node. It takes no tokens.
func (it *item) localResult(v view) result {
	b := it.bucket
	limit := it.limit
	interval, burstOffset := limit.share(1, b.nodes(v), it.cost)
	b.rescale(v)
	// The limit may have been lowered.
	b.local.lowerTo(limit.clock(v.now).add(limit.maxOffset().scale(float64(b.nodes(v)))))
	before := b.totalDebt(v.now)
	after := before + it.cost.toDebt(interval)

	isUnconfirmed := limit.Kind == Quota && v.hasRedis
	if isUnconfirmed {
		b.local.noteOutage(v.outageStart)
		burstOffset = min(burstOffset, b.quotaWithoutRedis(it.cost.toDebt(interval), v.now))
	}
	r := result{remaining: (burstOffset - before).toTokens(interval), resetAfter: b.timeToRefill(before, v.now)}
	switch delay := after - burstOffset; {
	case limit.OnRedisDown == DownClosed:
		r.remaining = 0
		r.retryAfter = DefaultRetry
	case limit.OnRedisDown == DownOpen || delay <= it.maxDelay:
		if delay > 0 && limit.OnRedisDown != DownOpen {
			it.ticket = ticket{startsAt: v.now.add(time.Duration(delay))}
		}
		return result{
			allowed:    true,
			remaining:  (burstOffset - after).toTokens(interval),
			resetAfter: b.timeToRefill(after, v.now),
		}
	default:
		r.retryAfter = b.timeToRefill(delay-it.maxDelay, v.now)
	}
	if isUnconfirmed {
		r.retryAfter = r.resetAfter
		knownDebt := b.redis.tat.sub(quotaClock) + b.local.unsynced
		if knownDebt+limit.debtOf(it.cost) <= limit.burstOffset()+rounding { // the quota may have tokens left
			r.unconfirmed, r.retryAfter = true, min(unconfirmedRetry, r.resetAfter)
		}
	}
	return r
}

// quotaWithoutRedis returns up to which debt the cluster may use a quota during an outage: a small part beyond the last
// reply, but at least one request for each node, plus what the quota allows on average for the time of the outage.
// However recent that reply is, the caller may have used up the quota on other nodes since.
//
// Several outages do not add up. Only a reply grants the part again, and it also reveals that the quota is used up.
func (b *bucket) quotaWithoutRedis(oneRequestEach debt, now instant) debt {
	quota := b.limit.burstOffset()
	outage := float64(now.sub(b.local.outageStart)) / float64(b.limit.longestWindow())
	return b.redis.reply.tat.sub(quotaClock) + max(quota/100*quotaPercentWithoutRedis, oneRequestEach) + quota.scale(outage)
}

// nodes returns the divisor of the bucket without Redis: the number of nodes that use it, if the count in the last
// reply is still valid, and otherwise the number of members.
//
// The nodes that take more than 1/N add up to the limit at most, because each of them has counted all others. Take any
// two of them, and let A have the earlier reply:
//
//	A:                reply |------------- idle timeout -------------|
//	B:  activeSince |------ more than an idle timeout ------| reply
//	                                                            ^ the outage begins
//
// A trusts its count for one idle timeout, and Redis counts A for at least as long. So B has counted A, and with it
// several nodes. B trusts such a count only after it has been active for more than an idle timeout, see
// [lease.settledAt]. So B was already active at the time of A's reply, and A has counted B too.
func (b *bucket) nodes(v view) int {
	r := &b.redis.reply
	l := &b.lease
	if r.nodes == 0 || r.nodes >= v.Members || r.at < l.settledAt(r.nodes) ||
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
func (l *Limit) idleTimeout() time.Duration {
	pause := time.Duration(min(l.burstOffset(), max(debt(pauseTime), l.debtOf(pauseTokens))))
	withoutCall := leaseTime - keepAliveTime
	return (pause + withoutCall + leaseTime - 1) / leaseTime * leaseTime
}
