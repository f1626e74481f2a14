package limiter

import "time"

const (
	// denyCacheTime is how long an empty bucket is believed to be empty without a call. Another node may have raised
	// the limit, or an operator may have refunded tokens.
	denyCacheTime = time.Second
	// emptyBackoff is what is refilled between two calls for a busy bucket that was empty. It takes less than busyTime.
	// So the first call asks for all of it, and the requests that arrive before its reply cause no further calls.
	emptyBackoff = debt(48 * time.Millisecond)
)

// bucket is what this node knows about a bucket of the cluster. For a rate, its three parts add up like this:
//
//	now                         redis.tat                             local.tat
//	 |---- used ----|-- lease --|---- unsynced usage x scaledFor ----|
//	 |------- redisDebt --------|------------- localDebt ------------|
type bucket struct {
	entry

	redis redisState // what Redis has charged
	local localState // what this node has changed since
	lease lease      // what Redis has charged, but this node has not used yet

	receipts receipts // only of a quota
}

// redisState is the bucket in Redis, as far as this node knows.
type redisState struct {
	tat            bucketTime // when the bucket is full
	refunded       debt       // the refund counter, which resets when its key expires
	pending        tokens     // what the calls in progress ask for
	pendingCharge  debt       // the unsynced charges that these calls carry
	expected       bucketTime // an estimate of tat after these calls, see [item.expectedTAT]
	uncertainSince instant    // when a call failed that Redis may have executed, see [bucket.assume]; 0: none
	isStale        bool       // Redis has lost data since the last reply
	reply          lastReply  // leases, refunds and failed calls change the fields above, but not this one
}

// lastReply is the newest reply for a bucket.
type lastReply struct {
	at                    instant    // when its call was sent; 0: there was none
	tat                   bucketTime // the TAT that it reported
	nodes                 int        // how many nodes had recently renewed a lease; 0: the limit has no leases
	interval, burstOffset debt       // the limit's values at that time, by which a reload is detected
}

// localState is what this node has admitted, refunded and learned without Redis.
type localState struct {
	// tat is when the bucket is full, assuming that every other node has admitted as much without Redis as this one.
	// With 3 nodes, each token admitted here moves it 3 intervals beyond redis.tat.
	tat bucketTime
	// refundsSeen sums up the refunds of all nodes and never resets, so that [Reservation.refundable] can tell how much
	// was refunded since a charge. It may count a refund twice, which only makes later refunds smaller.
	refundsSeen debt

	scaledFor   int     // the number of nodes that tat assumes
	unsynced    debt    // what the next call must charge: local admissions and corrected costs, less refunds
	outageStart instant // when this node began to decide a quota locally; 0: Redis has replied since
	averageCost tokens  // the recent average of costs that are known only at the end; 0: unknown
}

// totalDebt returns what is missing in the bucket, as far as this node can tell.
func (b *bucket) totalDebt(now instant) debt { return max(b.local.tat.sub(b.limit.clock(now)), 0) }

// redisDebt returns what is missing in Redis.
func (b *bucket) redisDebt(now instant) debt { return max(b.redis.tat.sub(b.limit.clock(now)), 0) }

// localDebt returns what is missing beyond redisDebt.
func (b *bucket) localDebt(now instant) debt { return max(b.totalDebt(now)-b.redisDebt(now), 0) }

// leasedDebt returns what this node has leased, but not used yet.
func (b *bucket) leasedDebt() debt { return b.limit.debtOf(b.lease.tokens) }

// usedDebt returns what requests have used.
func (b *bucket) usedDebt(now instant) debt { return max(b.totalDebt(now)-b.leasedDebt(), 0) }

// knownRefunds returns the refunds that Redis must have. The keys of a rate expire when it would be full without its
// refunds, and then the counter resets.
func (b *bucket) knownRefunds(now instant) debt {
	if b.limit.Kind == TokenBucket && b.redis.tat.add(b.redis.refunded-rounding) <= b.limit.clock(now) {
		return 0
	}
	return b.redis.refunded
}

// availableAt returns when Redis has n tokens for the item, unless other nodes take them.
func (it *item) availableAt(n tokens) bucketTime {
	return it.bucket.redis.tat.add(n.toDebt(it.interval) - it.burstOffset)
}

// expectedTAT returns the TAT after the calls in progress. Replies can overtake each other, so the newest reply may
// include some of these calls. Adding all of them to its TAT would count those twice, so that sum is only an upper bound.
func (it *item) expectedTAT() bucketTime {
	r := &it.bucket.redis
	return min(max(r.expected, r.tat), r.tat.add(r.pending.toDebt(it.interval)))
}

// knownShortfall is the deny cache. It returns what the item lacks according to the last reply, since other nodes can
// only have taken more. If there is no recent reply, or if there may be enough tokens, it returns 0.
func (it *item) knownShortfall(now instant) debt {
	b := it.bucket
	last := &it.bucket.redis.reply
	if last.at == 0 || now.sub(last.at) >= denyCacheTime || last.burstOffset != it.limit.burstOffset() {
		return 0
	}
	until := it.expectedTAT().add(it.cost.toDebt(it.interval) - it.burstOffset - it.maxDelay)
	if it.wasEmptyAndBusy() {
		// If all nodes asked for every single token, each would cost a call.
		until = max(until, b.limit.clock(last.at).add(it.emptyBackoff()))
	}
	if shortfall := until.sub(b.limit.clock(now)); shortfall > rounding {
		return shortfall
	}
	return 0
}

// wasEmptyAndBusy reports whether a busy rate had too few tokens for the item in the last reply.
func (it *item) wasEmptyAndBusy() bool {
	b := it.bucket
	return it.leaseSize > 0 && b.limit.Kind == TokenBucket && it.availableAt(it.cost) > b.limit.clock(b.redis.reply.at)
}

// emptyBackoff is less for a small bucket, which would otherwise be full before the next call.
func (it *item) emptyBackoff() debt { return min(emptyBackoff, it.burstOffset/2) }

// addUnsynced notes a charge, or a negative amount for a refund. Every other node is expected to need as much.
func (b *bucket) addUnsynced(amount debt, v view) {
	b.rescale(v)
	b.local.unsynced += amount
	b.local.refundsSeen += max(-amount, 0)
	b.local.tat = b.local.tat.add(amount.times(b.local.scaledFor))
}

// takeUnsynced returns what the next call charges. Tokens that have been refilled since are not part of it. Example:
// a burst of 10, 4 tokens used without Redis, 1 refilled since: 3.
func (b *bucket) takeUnsynced(v view) debt {
	b.rescale(v)
	amount := b.local.unsynced

	if b.receipts.isBacklogged() {
		return 0
	}

	// Redis refunds no more than is used, so a refund would be lost if it overtook its charge.
	if b.limit.Kind == Quota && amount < 0 && b.redis.pendingCharge > 0 {
		return 0
	}
	b.local.unsynced = 0

	if b.limit.Kind != Quota {
		used := b.localDebt(v.now) / debt(b.local.scaledFor)
		return max(min(amount, used), -b.redisDebt(v.now))
	}

	if amount < 0 {
		// Other nodes can get the refunded tokens, even if this node gets no reply.
		b.local.tat = max(b.local.tat, b.redis.tat)
	}
	return amount
}

// restoreUnsynced undoes takeUnsynced after a call without effect. The reply to another one may have come meanwhile.
func (b *bucket) restoreUnsynced(amount debt, v view) {
	b.local.unsynced += amount
	b.local.tat = max(b.local.tat, b.redis.tat.add(b.local.unsynced.times(b.nodes(v))))
}

// cancelUnsynced takes back a local admission of a quota, because a late reply shows that Redis has charged it.
func (b *bucket) cancelUnsynced(amount debt) {
	b.local.unsynced -= amount
	b.local.tat = b.redis.tat.add(max(b.local.unsynced, 0).times(b.local.scaledFor))
}

// assume notes a change of a rate that Redis may or may not have received. The next call sends the absolute level
// instead of the delta, so it is idempotent.
func (b *bucket) assume(amount debt, now instant) {
	b.redis.tat = max(b.redis.tat, b.limit.clock(now)).add(amount)
	b.redis.refunded += max(-amount, 0)
	b.redis.uncertainSince = now
}

// update adopts the reply to a call that was sent at this time.
func (b *bucket) update(it *item, sent instant, answer *itemReply, v view) {
	r := &b.redis
	local := &b.local
	tat := b.limit.clock(sent).add(answer.offset)
	refunded := answer.refunded
	switch {
	case b.limit.Kind == Quota:
		// Calls overtake each other. The counters of taken and refunded tokens only grow, so the highest are the newest.
		taken := max(tat.add(refunded), r.tat.add(r.refunded))
		refunded = max(refunded, r.refunded)
		tat = taken.add(-refunded)
		sent = max(sent, r.reply.at)
	case sent < r.reply.at:
		return // a newer reply arrived first
	}

	if sent < r.uncertainSince { // a call that has failed since may be missing in this reply
		tat, refunded = max(tat, r.tat), max(refunded, r.refunded)
	} else {
		r.uncertainSince = 0
	}
	local.refundsSeen += max(refunded-r.refunded, 0)
	r.tat = tat
	r.refunded = refunded
	r.isStale = false
	r.reply = lastReply{
		at:          sent,
		tat:         tat,
		nodes:       answer.nodes,
		interval:    it.limit.interval(),
		burstOffset: it.limit.burstOffset(),
	}
	local.scaledFor = b.nodes(v)
	local.outageStart = 0
	local.tat = tat.add(local.unsynced.times(local.scaledFor))
	if local.scaledFor > 1 && it.wasEmptyAndBusy() {
		// Other nodes take what is refilled until the next call. If that call fails, this node must not admit these
		// tokens again.
		local.tat = local.tat.add(it.emptyBackoff())
	}
}

// expectedCost returns what to reserve for a request whose cost is only known when it ends: the average of the last
// ones, or what is left if that is less. Otherwise a few expensive requests could make the rest of a quota unusable.
func (it *item) expectedCost(v view) tokens {
	interval, burstOffset := it.limit.share(v.shares(it.limit), v.Members, it.cost)
	left := burstOffset + it.maxDelay - it.bucket.totalDebt(v.now)
	return max(it.cost, min(it.bucket.local.averageCost, left.toTokens(interval)))
}

// admission describes the bucket to a client that Redis or a lease has admitted. Leased tokens count as remaining.
func (it *item) admission(now instant) result {
	b := it.bucket
	used := max(b.redisDebt(now)-b.lease.tokens.toDebt(it.interval), 0)
	return result{
		allowed:    true,
		resetAfter: b.timeToRefill(used, now),
		remaining:  (it.burstOffset - used).toTokens(it.interval),
	}
}

// rejection describes the bucket to a client who lacks some tokens.
func (it *item) rejection(shortfall debt, now instant) result {
	r := it.admission(now)
	r.allowed, r.retryAfter = false, it.bucket.timeToRefill(max(shortfall, 1), now)
	return r
}

// timeToRefill returns the time until a debt is refilled. A quota is refilled when its window ends.
func (b *bucket) timeToRefill(d debt, now instant) time.Duration {
	if b.limit.Kind == Quota {
		return max(b.windowEnd.sub(now), 1)
	}
	return time.Duration(d)
}
