package limiter

import "time"

const (
	// denyCacheTime is how long an empty bucket is believed to be empty without a call. Another node may have raised
	// the limit, or an operator may have refunded tokens.
	denyCacheTime = int64(time.Second)
	// emptyBackoff is the time between two calls for a busy bucket that was empty. It is shorter than
	// busyTime. So the first call asks for everything that was refilled, and the requests that arrive
	// before its reply cause no further calls.
	emptyBackoff = int64(48 * time.Millisecond)
	// rounding is the precision of the times that Redis returns.
	rounding = int64(time.Microsecond)
)

// bucket is what this node knows about a bucket of the cluster. Points in time are nanoseconds since the limiter was
// created. Amounts of tokens are the nanoseconds in which they are refilled.
type bucket struct {
	entry

	limit     *Limit
	windowEnd int64 // end of a quota's window

	redis redisLevel
	// tat is the theoretical arrival time, as far as this node can tell. It is redis.tat plus what was admitted
	// locally, times scaledFor.
	tat       int64
	scaledFor int // number of nodes
	// unsynced is what Redis must still charge, because it was admitted locally, or because a request has cost more
	// than was reserved. It is negative for a refund.
	unsynced int64
	// deferredRefund is what an operator has refunded during an outage beyond the known usage. It waits for a reply.
	deferredRefund int64
	// refunded only grows. It is at least the sum of all refunds that this node knows of.
	refunded int64
	// outageStart is when this node began to decide a quota locally; 0: Redis has replied since.
	outageStart int64

	lease       lease
	pending     int // tokens that calls in progress are asking for
	demand      demand
	averageCost int // recent average in tokens, for costs known only at the end; 0: unknown
}

// redisLevel is the state of a bucket in Redis.
type redisLevel struct {
	tat      int64
	refunded int64
	nodes    int // nodes that recently renewed a lease; 0: the limit has no leases

	readAt, readTAT       int64 // the time of the last reply (0: there was none), and the TAT in it
	interval, burstOffset int64 // the limit's values at that time; used to detect a reload
	// uncertainSince is the time of a failed call that Redis may have executed; 0: none. tat and refunded then include
	// its changes.
	uncertainSince int64
	isStale        bool // Redis has lost data since the last reply
}

// refillTime returns how long it takes to refill the bucket, as far as this node can tell.
func (b *bucket) refillTime(now int64) int64 { return max(b.tat-b.limit.clock(now), 0) }

// usedTime is refillTime without the tokens that this node has leased, but not used yet.
func (b *bucket) usedTime(now int64) int64 {
	return max(b.refillTime(now)-times(b.limit.interval(), b.lease.tokens), 0)
}

// knownRefunds returns the refunds that Redis must have. The keys of a rate expire when it would be full without its
// refunds, and then the counter resets.
func (b *bucket) knownRefunds(now int64) int64 {
	if b.limit.Kind == TokenBucket && b.redis.tat+b.redis.refunded-rounding <= now {
		return 0
	}
	return b.redis.refunded
}

// knownWait is the deny cache. It returns how long the item has to wait for its tokens according to the last reply,
// since other nodes can only have taken more. If there is no recent reply, or if there may be enough
// tokens, it returns 0.
func (b *bucket) knownWait(it *item, now int64) int64 {
	if b.redis.readAt == 0 || now-b.redis.readAt >= denyCacheTime || b.redis.burstOffset != it.limit.burstOffset() {
		return 0
	}
	until := b.redis.tat + times(it.interval, it.cost) + times(it.interval, b.pending) - it.burstOffset - max(it.maxDelay, 0)
	if b.wasEmptyAndBusy(it) {
		// If all nodes asked for every single token, each would cost a call.
		until = max(until, b.redis.readAt+it.emptyBackoff())
	}
	if wait := until - b.limit.clock(now); wait > rounding {
		return wait
	}
	return 0
}

// wasEmptyAndBusy reports whether a busy rate had too few tokens for the item in the last reply.
func (b *bucket) wasEmptyAndBusy(it *item) bool {
	return it.leaseSize > 0 && b.limit.Kind == TokenBucket &&
		b.redis.tat+times(it.interval, it.cost)-it.burstOffset > b.redis.readAt
}

// emptyBackoff is shorter for a small bucket, which would otherwise be full before the next call.
func (it *item) emptyBackoff() int64 { return min(emptyBackoff, it.burstOffset/2) }

// addUnsynced notes a charge, or a negative amount for a refund. Every other node is expected to need as much.
func (b *bucket) addUnsynced(amount int64, v view) {
	b.rescale(v)
	b.unsynced += amount
	b.refunded += max(-amount, 0)
	b.tat += times(amount, b.nodes(v))
}

// takeUnsynced returns what the next call charges. Tokens that have been refilled since are not part of it. Example:
// a burst of 10, 4 tokens used without Redis, 1 refilled since: 3.
func (b *bucket) takeUnsynced(v view) int64 {
	b.rescale(v)
	clock := b.limit.clock(v.now)
	used := max(b.tat-max(b.redis.tat, clock), 0) / int64(b.scaledFor)
	refundable := max(b.redis.tat-clock, 0)
	amount := max(min(b.unsynced, used), -refundable)
	b.unsynced = 0
	if amount < 0 && b.limit.Kind == Quota {
		b.tat = max(b.tat, b.redis.tat) // other nodes can get the refunded tokens, even if this node gets no reply
	}
	return amount
}

// assume notes a change that Redis may or may not have received. The next call sends the absolute level instead of the
// delta, so it is idempotent.
func (b *bucket) assume(amount, now int64) {
	b.redis.tat = max(b.redis.tat, b.limit.clock(now)) + amount
	b.redis.refunded += max(-amount, 0)
	b.redis.uncertainSince = now
}

// update adopts the reply to a call that was sent at this time.
func (b *bucket) update(it *item, sent int64, answer *itemReply, v view) {
	r := &b.redis
	if sent < r.readAt {
		return // a newer reply arrived first
	}
	tat, refunded := b.limit.clock(sent)+answer.offset, answer.refunded
	if sent < r.uncertainSince { // a call that has failed since may be missing in this reply
		tat, refunded = max(tat, r.tat), max(refunded, r.refunded)
	} else {
		r.uncertainSince = 0
	}
	b.refunded += max(refunded-r.refunded, 0)
	r.tat, r.refunded, r.nodes, r.readAt, r.readTAT = tat, refunded, answer.nodes, sent, tat
	r.interval, r.burstOffset, r.isStale = it.limit.interval(), it.limit.burstOffset(), false
	b.scaledFor, b.outageStart = b.nodes(v), 0
	b.unsynced, b.deferredRefund = b.unsynced-b.deferredRefund, 0
	b.tat = r.tat + times(b.unsynced, b.scaledFor)
	if b.scaledFor > 1 && b.wasEmptyAndBusy(it) {
		// Other nodes take what is refilled until the next call. If that call fails, this node must not admit these
		// tokens again.
		b.tat += it.emptyBackoff()
	}
}

// expectedCost returns what to reserve for a request whose cost is only known when it ends: the average of the last
// ones, or what is left if that is less. Otherwise a few expensive requests could make the rest of a quota unusable.
func (b *bucket) expectedCost(it *item, v view) int {
	interval, burstOffset := it.limit.share(v.shares(it.limit), v.Members, it.cost)
	return max(it.cost, min(b.averageCost, tokens(burstOffset+max(it.maxDelay, 0)-b.refillTime(v.now), interval)))
}

// admission describes the bucket to a client that Redis or a lease has admitted.
func (b *bucket) admission(it *item, now int64) result {
	// Leased tokens are not used yet.
	offset := max(b.redis.tat-b.limit.clock(now)-times(it.interval, b.lease.tokens), 0)
	return result{allowed: true, resetAfter: b.resetAfter(offset, now), remaining: tokens(it.burstOffset-offset, it.interval)}
}

// rejection describes the bucket to a client that would have to wait.
func (b *bucket) rejection(it *item, now, wait int64) result {
	r := b.admission(it, now)
	r.allowed, r.retryAfter = false, b.retryAfter(wait, now)
	return r
}

// resetAfter returns the time until all tokens are back, if a rate needs refillTime.
func (b *bucket) resetAfter(refillTime, now int64) time.Duration {
	if b.limit.Kind == Quota {
		return time.Duration(max(b.windowEnd-now, 1))
	}
	return time.Duration(refillTime)
}

// retryAfter returns the time until a request is admitted, if a rate needs wait.
func (b *bucket) retryAfter(wait, now int64) time.Duration { return b.resetAfter(max(wait, 1), now) }

// tokens returns how many tokens are refilled in the given time.
func tokens(t, interval int64) int { return int(max(t+rounding, 0) / interval) }
