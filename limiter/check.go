package limiter

import (
	"cmp"
	"context"
	"time"

	"github.com/go-redis/redis_rate/v10"
)

// conditions are what a check needs to know about the cluster.
type conditions struct {
	now          int64 // since the limiter was created
	members      int   // number of nodes
	withoutRedis int   // number of other nodes without Redis
	alone        bool  // this node must not use Redis
	isSilent     bool  // Redis seems to hang, see [silence]
	redisAt      int64 // when it could last use Redis
}

// Check takes the tokens of a request from all of its buckets, or from none. If it is admitted, Check appends a
// reservation for each bucket to reserved, and the caller must settle them. With nil, the tokens stay charged.
//
// Check waits for Redis no longer than the configured timeout, or until ctx ends. Then this node decides alone. Concurrent calls
// need slices of their own.
func (l *Limiter) Check(ctx context.Context, buckets []Bucket, reserved *[]Reservation) Decision {
	if len(buckets) == 0 {
		return Decision{Allowed: true}
	}
	start := l.now()
	q := l.newQuery(buckets, start)
	if end, ok := ctx.Deadline(); ok {
		q.limitWait(int64(time.Until(end)))
	}
	l.decide(ctx, q, start)
	if q.needsOnlySlot() && q.sleep(ctx, slotRetry) {
		q.retry()
		l.decide(ctx, q, l.now())
	}
	if q.fetchesMore {
		l.fetchMore(q)
	}
	d, end := q.decision(), l.now()
	d.Took = time.Duration(end - start)
	var added []Reservation
	if d.Allowed && reserved != nil {
		earlier := len(*reserved)
		*reserved = q.appendReservations(*reserved, l, buckets)
		added = (*reserved)[earlier:]
	}
	l.metrics.count(q, d.Took)
	l.store.countUsage(q, end)
	if q.waits {
		d.Waiter = &Waiter{limiter: l, query: q, reserved: added}
	} else if q.state.Load() != decidedAlone {
		l.queries.Put(q) // otherwise its call may still be in progress
	}
	return d
}

// decide decides a query, with or without Redis.
func (l *Limiter) decide(ctx context.Context, q *query, now int64) {
	if !l.store.decideWithoutCall(q, l.conditionsAt(now)) {
		l.askRedis(ctx, q)
	}
}

// askRedis waits until Redis has decided the query. If it takes too long, this node decides alone.
func (l *Limiter) askRedis(ctx context.Context, q *query) {
	q.timer.Reset(l.timeout) // and not the deadline of ctx, which a client can choose
	defer q.timer.Stop()
	l.breaker.silence.waiting.Add(1)
	defer l.breaker.silence.waiting.Add(-1)
	isLate := true
	isQueued := l.batcher.add(q) // false: too many wait for Redis
	if isQueued {
		select {
		case <-q.replied:
			return
		case <-q.timer.C:
		case <-ctx.Done():
			isLate = false
		}
	}
	if !l.store.giveUp(q, l.conditions()) {
		<-q.replied // the reply came at the last moment
		return
	}
	if !isQueued {
		l.redis.drop(q)
	}
	if isLate {
		l.breaker.silence.lateAt.Store(l.now())
		l.breaker.fail(1, errLate, l.now())
	}
}

// fetchMore leases tokens for the buckets that need them soon. The request does not wait for the reply.
func (l *Limiter) fetchMore(q *query) {
	more := l.queries.Get().(*query)
	more.reset()
	more.state.Store(inBackground)
	for i := range q.items {
		if it := q.items[i]; it.fetchesMore {
			it.decidedBy, it.result = byRedis, redis_rate.Result{}
			more.appendItem(it)
		}
	}
	if !l.batcher.add(more) {
		l.redis.drop(more)
	}
}

// decideWithoutCall decides a query if that is possible without a call. It returns false if Redis must be asked.
func (s *store) decideWithoutCall(q *query, c conditions) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range q.items {
		it := &q.items[i]
		it.bucket = s.findLocked(q.key(i), it.limit, c.now)
		it.bucket.windowEnd = it.windowEnd
		it.charge = charge{at: c.now, returned: it.bucket.returned, nodes: c.members}
		it.limitLine(len(s.lines[it.bucket.key]), c.now)
		if it.limit.CostFrom != "" && it.bucket.averageCost > 0 {
			it.cost = it.bucket.expectedCost(it, c)
		}
		it.bucket.demand.add(it.cost, c.now)
	}
	q.state.Store(decided)
	if c.alone {
		for i := range q.items {
			b := q.items[i].bucket
			b.expireLease(c)
			b.returnLease(c) // this node may use these tokens, and its part of the others
		}
		s.hasDebts = true
		s.decideWithDebtsLocked(q, c)
		return true
	}
	rejected, needsCall := false, false
	for i := range q.items {
		it := &q.items[i]
		it.prepare(c)
		rejected = rejected || it.decidedBy == byDenyCache && !it.limit.Shadow
		needsCall = needsCall || it.decidedBy == byRedis
	}
	switch {
	case rejected:
		q.source = SourceDeny
		return true
	case needsCall && c.isSilent && q.canSkipCall(c):
		s.decideWithDebtsLocked(q, c)
		return true
	case needsCall:
		q.state.Store(waiting)
		q.reserve(c)
		return false
	}
	q.allowed, q.source = true, SourceLease
	for i := range q.items {
		it := &q.items[i]
		if it.decidedBy == byLease {
			it.useLease(c.now)
			q.fetchMoreLocked(it, c)
		}
	}
	return true
}

// decideWithDebtsLocked decides a query that is not sent to Redis. A later call charges its tokens.
func (s *store) decideWithDebtsLocked(q *query, c conditions) {
	s.decideAloneLocked(q, c)
	for i := range q.items {
		s.addDebtLocked(q, &q.items[i])
	}
}

// canSkipCall reports whether the query may be decided alone although Redis could still reply in time. Other nodes may admit the same
// tokens until the debt is reported. So it is at most what is refilled in busyTime, and exact limits always wait.
func (q *query) canSkipCall(c conditions) bool {
	for i := range q.items {
		it, l := &q.items[i], q.items[i].limit
		isSharedRate := l.Kind == TokenBucket && l.canLease() && cmp.Or(l.OnRedisDown, DownShare) == DownShare
		if !isSharedRate || it.bucket.debt+times(l.interval(), it.cost) > busyTime {
			return false
		}
		if !it.bucket.wasEmptyAndBusy(it) && it.bucket.offer(it, 0, c).Allowed == 0 {
			return false // the client may be above the share of this node, but below its limit
		}
	}
	return true
}

// usable returns for how many of all members the node may use tokens.
func (c conditions) usable(limit *Limit) int {
	switch {
	case c.alone:
		return 1
	case limit.Kind == Quota || limit.Failures:
		return c.members // nodes without Redis do not get a share of what is left, which they would not use up
	}
	return c.members - c.withoutRedis
}

// prepare finds out what decides an item.
func (it *item) prepare(c conditions) {
	b := it.bucket
	it.interval, it.fillTime = it.limit.part(c.usable(it.limit), c.members, it.cost)
	it.leaseSize = b.leaseSize(it.limit, it.cost, b.nodes(c))
	it.decidedBy = byRedis
	b.expireLease(c)
	if b.debt != 0 {
		return // Redis must learn of it first
	}
	if b.lease.tokens >= it.cost {
		it.decidedBy = byLease
	} else if wait := b.waitTime(it, c.now); wait > 0 {
		it.decidedBy, it.result = byDenyCache, b.rejection(it, c.now, wait)
	}
}

func (it *item) useLease(now int64) {
	it.bucket.useLease(it.cost, now)
	it.result = it.bucket.result(it, now)
}

// reserve takes leased tokens, and notes what the call will ask for.
func (q *query) reserve(c conditions) {
	for i := range q.items {
		it := &q.items[i]
		if it.decidedBy == byLease && it.bucket.renewsWithOthers(it, c.now) {
			it.decidedBy = byRedis
		}
		switch it.decidedBy {
		case byLease:
			it.useLease(c.now)
		case byRedis:
			if it.bucket.lease.tokens < it.cost {
				it.bucket.returnLease(c) // the request may need the whole bucket
			}
			it.need, it.want = it.cost, it.cost
			if it.leaseSize > 0 && !it.bucket.lease.fetching {
				it.want = max(it.leaseSize, it.cost)
			}
			it.startCall(c)
		}
	}
}

// startCall notes that a call for this item is in progress.
func (it *item) startCall(c conditions) {
	b := it.bucket
	b.pending += it.want
	it.debt, it.refillTime, it.returned = b.takeDebt(c), b.redis.fullAt-rounding-it.limit.clock(c.now), b.redis.returned
	if it.limit.Kind == TokenBucket && it.refillTime <= 0 {
		it.returned = 0 // full buckets are deleted in Redis, and their numbers start again
	}
	it.longestFillTime = it.limit.longestFillTime()
	b.renewLease(it, c)
	if it.limit.Kind == Quota {
		it.keepSeconds = (max(b.windowEnd-c.now, 0) + int64(quotaKept)) / int64(time.Second)
	}
}

func (q *query) fetchMoreLocked(it *item, c conditions) {
	if !it.bucket.fetchesEarly(it, c.now) {
		return
	}
	it.need, it.want = 0, it.leaseSize
	it.startCall(c)
	it.fetchesMore, q.fetchesMore = true, true
}

// giveUp lets this node decide a query alone because Redis did not reply in time. It returns false if Redis has just
// decided it. Whether Redis takes the tokens is only known when the call ends.
func (s *store) giveUp(q *query, c conditions) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.state.Load() == decided {
		return false
	}
	s.decideWithoutReplyLocked(q, c)
	q.state.Store(decidedAlone)
	return true
}

// decideWithoutReplyLocked decides a query that Redis was asked for, but that has no reply. Redis may have taken the tokens of the
// call, so only the other items are debts.
func (s *store) decideWithoutReplyLocked(q *query, c conditions) {
	q.returnLeased()
	s.decideAloneLocked(q, c)
	for i := range q.items {
		if it := &q.items[i]; it.decidedBy != byRedis {
			s.addDebtLocked(q, it)
		}
	}
}

// returnLeased returns what reserve has taken from leases.
func (q *query) returnLeased() {
	for i := range q.items {
		if it := &q.items[i]; it.decidedBy == byLease {
			it.bucket.lease.tokens += it.cost
			it.bucket.lease.used -= it.cost
		}
	}
}

// localSource returns open or closed if on_redis_down has decided the query.
func (q *query) localSource() Source {
	allOpen := true
	for i := range q.items {
		it := &q.items[i]
		if !q.allowed && it.result.Allowed == 0 && it.limit.OnRedisDown == DownClosed {
			return SourceClosed
		}
		allOpen = allOpen && it.limit.OnRedisDown == DownOpen
	}
	if q.allowed && allOpen {
		return SourceOpen
	}
	return SourceLocal
}

// rejects reports whether this item has too few tokens. If one of them is known to be empty, the others are not decided.
func (q *query) rejects(it *item) bool {
	return it.result.Allowed == 0 && (q.source != SourceDeny || it.decidedBy == byDenyCache)
}

// decision returns the result for the caller.
func (q *query) decision() Decision {
	d := Decision{Allowed: q.allowed, Source: q.source}
	for i := range q.items {
		it := &q.items[i]
		switch {
		case it.limit.Shadow:
			if q.rejects(it) && d.Shadow == nil {
				d.Shadow = it.limit
			}
		case q.allowed:
			d.describeFewest(it)
		case q.rejects(it) && (d.Limit == nil || it.result.RetryAfter > d.RetryAfter):
			d.describe(it)
			d.RetryAfter = it.result.RetryAfter
		}
	}
	return d
}

// Join adds the earlier decision about the same request, which has admitted it to other buckets.
func (d *Decision) Join(earlier *Decision) {
	d.Took += earlier.Took
	d.Shadow, d.Source = cmp.Or(d.Shadow, earlier.Shadow), cmp.Or(d.Source, earlier.Source)
	if d.Allowed && earlier.Limit != nil && (d.Limit == nil || partLeft(earlier.Remaining, earlier.Limit) < partLeft(d.Remaining, d.Limit)) {
		d.Limit, d.Remaining, d.ResetAfter = earlier.Limit, earlier.Remaining, earlier.ResetAfter
	}
}

// partLeft makes limits with different bursts comparable.
func partLeft(remaining int, l *Limit) float64 { return float64(remaining) / float64(l.Capacity) }

// describeFewest describes the item if it has fewer tokens left than the one that d describes, relative to the bursts.
func (d *Decision) describeFewest(it *item) {
	if it.limit.Scope == ScopeGlobal {
		return // clients must not learn how much others use
	}
	if d.Limit == nil || partLeft(it.result.Remaining, it.limit) < partLeft(d.Remaining, d.Limit) {
		d.describe(it)
	}
}

func (d *Decision) describe(it *item) {
	d.Limit, d.Remaining, d.ResetAfter = it.limit, it.result.Remaining, it.result.ResetAfter
}
