package limiter

import (
	"time"

	"github.com/go-redis/redis_rate/v10"
)

const (
	maxBuckets = 64 << 10 // that a node remembers, about 20 MB
	evictScan  = 16       // buckets that are compared to find one that can be forgotten

	maxForgotten = 8 << 10 // buckets in store.forgotten

	// denyCacheTime is how long an empty bucket is believed to be empty without a call. Another node may have raised the
	// limit, or an operator may have deleted the bucket.
	denyCacheTime = int64(time.Second)

	// emptyTime is the time between two calls for a busy bucket that was empty. It is shorter than busyTime. So the first call
	// asks for all that was refilled, and the requests that arrive until its reply do not cause further calls.
	emptyTime = int64(48 * time.Millisecond)
	// rounding is how exact the times are that Redis returns.
	rounding = int64(time.Microsecond)

	// fullConcurrencyTime is how long a node remembers that Redis has rejected a request because of a concurrency limit.
	fullConcurrencyTime = int64(15 * time.Millisecond)

	// defaultRetry is how long clients wait if nobody knows how long it will take: until a request ends, or until Redis is
	// available for a limit that is closed without it.
	defaultRetry = time.Second
)

// bucket is what this node knows about a bucket of the cluster. Times are nanoseconds since the limiter was created. As in
// Redis, the level of a bucket is described by the time when it will be full. See [Limit.clock] for buckets that time does not
// refill.
type bucket struct {
	key       string
	limit     *Limit
	group     *group
	used      bool  // since evict last looked at it
	windowEnd int64 // of a quota

	redis redisLevel // what Redis last returned
	// fullAt is when the bucket will be full, as far as this node can tell. While it decides alone, it charges every request
	// once for each node.
	fullAt  int64
	members int // number of nodes for which fullAt was charged
	// debt is the time in which the tokens are refilled that Redis must still charge, because they were used without Redis, or
	// because a request has cost more than was reserved. It is negative if tokens must be returned.
	debt int64
	// returned only grows. It is at least the sum of all refunds that this node knows of, as a time.
	returned int64

	inProgress  int   // requests of this node that count for a concurrency limit
	averageTime int64 // that the last ones took, if others can wait for their slots; 0: unknown
	averageCost int   // of the last requests, if the cost is only known when they end; 0: unknown

	lease   lease
	pending int // tokens that calls in progress are asking for
	demand  demand
}

// redisLevel is how full a bucket is in Redis.
type redisLevel struct {
	fullAt   int64 // when it will be full
	returned int64 // tokens returned to it, as a time
	nodes    int   // that have lately renewed a lease; 0: none can
	readAt   int64 // when Redis returned this; 0: never
	interval int64 // of the limit that was used then, as the next one
	fillTime int64
	// uncertainSince is when a call has failed that Redis may have executed; 0: none. fullAt and returned then include its changes.
	uncertainSince int64
}

// refillTime returns how long it takes to refill the bucket, as far as this node can tell.
func (b *bucket) refillTime(now int64) int64 { return max(b.fullAt-b.limit.clock(now), 0) }

// usedTime returns the same without the tokens that this node has leased, but not used yet.
func (b *bucket) usedTime(now int64) int64 {
	return max(b.refillTime(now)-times(b.limit.interval(), b.lease.tokens), 0)
}

// waitTime returns how long the item has to wait for its tokens, according to the last response of Redis. Other nodes can only
// have taken more since. If there is no recent response, or if there may be enough tokens, it returns 0.
func (b *bucket) waitTime(it *item, now int64) int64 {
	if b.redis.readAt == 0 || now-b.redis.readAt >= b.denyCacheTime() || b.redis.fillTime != it.limit.fillTime() {
		return 0
	}
	missing := times(it.interval, it.cost) - it.fillTime - max(it.wait, 0)
	until := b.redis.fullAt + missing + times(it.interval, b.pending)
	if b.wasEmptyAndBusy(it) {
		// If all nodes asked for every single token, each would cost a call.
		until = max(until, b.redis.readAt+it.emptyTime())
	}
	if wait := until - b.limit.clock(now); wait > rounding {
		return wait
	}
	return 0
}

// wasEmptyAndBusy reports whether a busy token bucket had too few tokens for the item in the last response of Redis.
func (b *bucket) wasEmptyAndBusy(it *item) bool {
	return it.leaseSize > 0 && b.limit.Kind == TokenBucket && b.redis.fullAt+times(it.interval, it.cost)-it.fillTime > b.redis.readAt
}

// emptyTime is shorter for a small bucket, which would otherwise be full before the next call.
func (it *item) emptyTime() int64 { return min(emptyTime, it.fillTime/2) }

func (b *bucket) denyCacheTime() int64 {
	if b.limit.Kind == Concurrency {
		return fullConcurrencyTime
	}
	return denyCacheTime
}

// owe adds to the debt. While this node decides alone, every other node is expected to need as many tokens.
func (b *bucket) owe(debt int64, c conditions) {
	b.adjustFull(c)
	b.debt += debt
	b.returned += max(-debt, 0)
	b.fullAt += times(debt, b.nodes(c))
}

// nodes returns by how many nodes the bucket is divided without Redis: by those that use it. Redis only knows them all after two
// periods, see limit.lua. Until then, it is divided by all nodes of the cluster. The same applies if this node had stopped using it
// before the outage. Otherwise, a client that has used one node after the other would have the whole limit on each of them.
func (b *bucket) nodes(c conditions) int {
	if b.limit.Failures {
		return 1
	}
	if b.redis.nodes == 0 || b.redis.readAt < b.lease.since+2*leaseTime || b.lease.expiresAt <= c.redisAt {
		return c.members
	}
	return min(b.redis.nodes, c.members)
}

// adjustFull corrects fullAt after the number of nodes has changed.
func (b *bucket) adjustFull(c conditions) {
	start, nodes := max(b.redis.fullAt, b.limit.clock(c.now)), b.nodes(c)
	if b.members != 0 && b.members != nodes && b.fullAt > start {
		b.fullAt = start + scale(b.fullAt-start, float64(nodes)/float64(b.members))
	}
	b.members = nodes
}

// expectedCost returns what to reserve for a request whose cost is only known when it ends: the average of the last ones, or
// what is left if that is less. Otherwise a few expensive requests could make the rest of a quota unusable.
func (b *bucket) expectedCost(it *item, c conditions) int {
	interval, fillTime := it.limit.part(c.usable(it.limit), c.members, it.cost)
	return max(it.cost, min(b.averageCost, tokens(fillTime+max(it.wait, 0)-b.refillTime(c.now), interval)))
}

// update stores what Redis has returned for the bucket.
func (b *bucket) update(it *item, at int64, answer *itemReply, c conditions) {
	if at < b.redis.readAt {
		return // a newer response was faster
	}
	full, returned := b.limit.clock(at)+answer.refillTime, answer.returned
	if at < b.redis.uncertainSince { // a call that has failed since may be missing in this reply
		full, returned = max(full, b.redis.fullAt), max(returned, b.redis.returned)
	} else {
		b.redis.uncertainSince = 0
	}
	b.returned += max(returned-b.redis.returned, 0)
	b.redis.fullAt, b.redis.returned, b.redis.readAt = full, returned, at
	b.redis.interval, b.redis.fillTime = it.limit.interval(), it.limit.fillTime()
	b.redis.nodes = answer.nodes
	b.members = b.nodes(c)
	b.fullAt = b.redis.fullAt + times(b.debt, b.members)
	if b.members > 1 && b.wasEmptyAndBusy(it) {
		// Other nodes take what is refilled until the next call. If that call fails, this node must not admit these tokens again.
		b.fullAt += it.emptyTime()
	}
	if b.limit.Kind == Concurrency && (it.taken != 0 || !it.isRetry && b.limit.Wait == 0) {
		b.redis.readAt = 0 // without a line, only a second rejection is remembered, because requests can end at any time
	}
}

// assume notes a change that Redis may have received or not. The next call repeats the result, not the change, so that nothing is
// charged twice.
func (b *bucket) assume(debt, now int64) {
	b.redis.fullAt = max(b.redis.fullAt, b.limit.clock(now)) + debt
	b.redis.returned += max(-debt, 0)
	b.redis.uncertainSince = now
}

// takeDebt returns the debt that the next call charges. Tokens that have been refilled since are not part of it. Example: a burst of
// 10, 4 tokens used without Redis, 1 refilled since: 3.
func (b *bucket) takeDebt(c conditions) int64 {
	b.adjustFull(c)
	clock := b.limit.clock(c.now)
	used := max(b.fullAt-max(b.redis.fullAt, clock), 0) / int64(b.members)
	unused := max(b.redis.fullAt-clock, 0)
	debt := max(min(b.debt, used), -unused)
	b.debt = 0
	return debt
}

// result describes the bucket to the client.
func (b *bucket) result(it *item, now int64) redis_rate.Result {
	refillTime := max(b.redis.fullAt-b.limit.clock(now)-times(it.interval, b.lease.tokens), 0) // leased tokens are not used yet
	return redis_rate.Result{
		Allowed: it.cost, RetryAfter: -1, ResetAfter: b.resetAfter(refillTime, now), Remaining: tokens(it.fillTime-refillTime, it.interval),
	}
}

// rejection is the result of an item that has to wait.
func (b *bucket) rejection(it *item, now, wait int64) redis_rate.Result {
	r := b.result(it, now)
	r.Allowed, r.RetryAfter = 0, b.retryAfter(wait, now)
	return r
}

// resetAfter returns the time until all tokens are back, if a token bucket needs refillTime.
func (b *bucket) resetAfter(refillTime, now int64) time.Duration {
	switch b.limit.Kind {
	case Quota:
		return time.Duration(max(b.windowEnd-now, 1))
	case Concurrency:
		return 0
	}
	return time.Duration(refillTime)
}

// retryAfter returns the time until a request is admitted, if a token bucket needs wait.
func (b *bucket) retryAfter(wait, now int64) time.Duration {
	switch b.limit.Kind {
	case Quota:
		return time.Duration(max(b.windowEnd-now, 1))
	case Concurrency:
		return defaultRetry
	}
	return time.Duration(max(wait, 1))
}

// tokens returns how many tokens are refilled in a time.
func tokens(t, interval int64) int { return int(max(t+rounding, 0) / interval) }

// decideAloneLocked decides a query without Redis. The caller must add the debts.
func (s *store) decideAloneLocked(q *query, c conditions) {
	q.allowed = true
	for i := range q.items {
		it := &q.items[i]
		it.result = it.bucket.offer(it, len(s.lines[it.bucket.key]), c)
		q.allowed = q.allowed && (it.result.Allowed > 0 || it.limit.Shadow)
	}
	q.source = q.localSource()
	for i := range q.items {
		if it := &q.items[i]; q.allowed && it.result.Allowed > 0 && it.limit.Kind != Concurrency {
			interval, _ := it.limit.part(1, it.bucket.nodes(c), it.cost)
			it.bucket.fullAt = it.limit.clock(c.now) + it.bucket.refillTime(c.now) + times(interval, it.cost)
		}
	}
	s.holdSlotsLocked(q, c.now)
	s.lineUpLocked(q, c.now)
}

// addDebtLocked notes that Redis must still be charged for an item, if the request was admitted.
func (s *store) addDebtLocked(q *query, it *item) {
	if q.allowed && it.result.Allowed > 0 && it.limit.Kind != Concurrency {
		it.bucket.debt += times(it.limit.interval(), it.cost)
		s.hasDebts = true
	}
}

// offer returns what the part of this node would give, without taking it. waiting is the length of its line.
func (b *bucket) offer(it *item, waiting int, c conditions) redis_rate.Result {
	interval, fillTime := it.limit.part(1, b.nodes(c), it.cost)
	b.adjustFull(c)
	if it.limit.Kind == Concurrency {
		b.fullAt = times(interval, b.inProgress+waiting)
	}
	b.fullAt = min(b.fullAt, it.limit.clock(c.now)+scale(it.limit.longestFillTime(), float64(b.nodes(c)))) // the limit may have been lowered
	before := b.refillTime(c.now)
	after := before + times(interval, it.cost)
	if it.limit.OnRedisDown == DownClosed {
		return redis_rate.Result{RetryAfter: defaultRetry, ResetAfter: b.resetAfter(before, c.now)}
	}
	if excess := after - fillTime; excess > 0 && it.limit.OnRedisDown != DownOpen {
		wait := max(it.wait, 0)
		if excess > wait {
			return redis_rate.Result{
				Remaining: tokens(fillTime-before, interval), RetryAfter: b.retryAfter(excess-wait, c.now), ResetAfter: b.resetAfter(before, c.now),
			}
		}
		it.turn = turn{startsAt: c.now + excess}
		if it.limit.Kind == Concurrency {
			it.turn = it.slotTurn(true)
		}
	}
	return redis_rate.Result{Allowed: it.cost, Remaining: tokens(fillTime-after, interval), RetryAfter: -1, ResetAfter: b.resetAfter(after, c.now)}
}
