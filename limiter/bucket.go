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
//
// Other code may read the fields of a part, but changes them only through the part's methods. The store's lock guards
// all of them.
type bucket struct {
	entry

	redis redisState // what Redis has charged
	local localState // what this node has changed since
	lease lease      // what Redis has charged, but this node has not used yet

	receipts receipts // only of a quota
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

// isDirty reports whether the node and Redis must compare a bucket, even if no request uses it.
func (b *bucket) isDirty() bool {
	return b.local.unsynced != 0 ||
		b.redis.uncertainSince != 0 || b.redis.isStale || b.local.outageStart != 0 || len(b.receipts.lost) > 0
}

// availableAt returns when Redis has n tokens for the item, unless other nodes take them.
func (it *item) availableAt(n tokens) bucketTime {
	return it.bucket.redis.tat.add(n.toDebt(it.interval) - it.burstOffset)
}

// expectedTAT estimates the TAT of the item's bucket after the calls in progress.
func (it *item) expectedTAT() bucketTime { return it.bucket.redis.expectedTAT(it.interval) }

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
	b.local.addUnsynced(amount)
}

// takeUnsynced returns what the next call charges. Tokens that have been refilled since are not part of it. Example:
// a burst of 10, 4 tokens used without Redis, 1 refilled since: 3.
func (b *bucket) takeUnsynced(v view) debt {
	b.rescale(v)

	if b.receipts.isBacklogged() {
		return 0
	}

	// Redis refunds no more than is used, so a refund would be lost if it overtook its charge.
	if b.limit.Kind == Quota && b.local.unsynced < 0 && b.redis.pendingCharge > 0 {
		return 0
	}

	amount := b.local.takeUnsynced()

	if b.limit.Kind != Quota {
		used := b.localDebt(v.now) / debt(b.local.scaledFor)
		return max(min(amount, used), -b.redisDebt(v.now))
	}

	if amount < 0 {
		// Other nodes can get the refunded tokens, even if this node gets no reply.
		b.local.raiseTo(b.redis.tat)
	}
	return amount
}

// restoreUnsynced undoes [bucket.takeUnsynced] after a call that had no effect.
func (b *bucket) restoreUnsynced(amount debt, v view) {
	b.local.restoreUnsynced(amount, b.redis.tat, b.nodes(v))
}

// rescale corrects the local TAT if the number of nodes has changed.
func (b *bucket) rescale(v view) { b.local.rescale(b.nodes(v), b.localDebt(v.now)) }

// applyReply updates the bucket with the reply to the item's call, which left this node at sent.
func (b *bucket) applyReply(it *item, sent instant, answer *itemReply, v view) {
	reported := lastReply{
		at:          sent,
		tat:         b.limit.clock(sent).add(answer.offset),
		nodes:       answer.nodes,
		interval:    it.limit.interval(),
		burstOffset: it.limit.burstOffset(),
	}
	newRefunds, isApplied := b.redis.applyReply(reported, answer.refunded, b.limit.Kind)
	if !isApplied {
		return
	}

	nodes := b.nodes(v)
	b.local.countRefund(newRefunds)
	b.local.rebase(b.redis.tat, nodes)

	if nodes > 1 && it.wasEmptyAndBusy() {
		// Other nodes take what is refilled until the next call. If that call fails, this node must not admit these
		// tokens again.
		b.local.withhold(it.emptyBackoff())
	}
}

// applyRefundMessage updates the bucket with the refund counter that Redis has published.
func (b *bucket) applyRefundMessage(refunded debt) {
	newRefunds := b.redis.applyRefundMessage(refunded)
	b.local.applyRefund(newRefunds)
}

// noteDataLoss records that Redis has lost its data. The bucket becomes dirty if it differs from a new one.
func (b *bucket) noteDataLoss(now instant) {
	if b.totalDebt(now) > 0 || b.lease.tokens > 0 || b.knownRefunds(now) > 0 {
		b.redis.markStale()
	}
	b.lease.awaitRecount(now)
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
