package limiter

import (
	"math"
	"time"
)

const (
	// leaseTime is how long a node can use leased tokens. Redis counts them for at least as long, see leases.lua.
	leaseTime = 20 * time.Second
	// keepAliveTime is how long before its expiry a lease is renewed, if few nodes use the bucket.
	keepAliveTime = 5 * time.Second
	// leaseRefundTime is how long a node spends refunding leases at shutdown. The remaining leases expire.
	leaseRefundTime = time.Second
	// firstLease is the number of tokens that a node leases when it has used none yet. Otherwise, users who switch
	// nodes would leave many unused tokens behind.
	firstLease = 4

	// busyTime is how much demand a lease on a busy bucket covers, even if the bucket is nearly empty.
	busyTime = 50 * time.Millisecond
	// busyDemand is the number of tokens per busyTime, 50 per second, at which a bucket counts as busy.
	busyDemand = 2.5
	// earlyLease is the smallest lease that is worth renewing before it runs out.
	earlyLease = 16
)

// canLease reports whether nodes may take tokens before they need them. With a queue, requests with leased
// tokens would jump it.
func (l *Limit) canLease() bool { return !l.Strict && !l.Shadow && l.Wait == 0 && l.CostFrom == "" }

// chargeLease notes that all tokens of the lease were missing in the bucket until now, even if it was refilled since
// the last call. Otherwise, clients could use the whole burst and the lease.
func (b *bucket) chargeLease(now instant) {
	if tat := b.limit.clock(now).add(b.leasedDebt()); tat > b.redis.tat {
		localDebt := b.localDebt(now) // read first, because it is relative to the TAT in Redis
		b.redis.raiseTo(tat)
		b.local.setDebt(localDebt, tat)
	}
}

// useLease admits an item with leased tokens.
func (it *item) useLease(now instant) {
	b := it.bucket
	b.chargeLease(now)
	b.lease.use(it.cost)
	it.result = it.admission(now)
}

// restoreLeases undoes useLease, because another bucket may reject the request.
func (q *query) restoreLeases() {
	for i := range q.items {
		if it := &q.items[i]; it.decidedBy == byLease {
			it.bucket.lease.restore(it.cost)
		}
	}
}

// startRenewal returns the arguments with which a call takes a lease, or renews it.
func (it *item) startRenewal(want tokens, now instant) leaseArgs {
	b := it.bucket
	l := &it.bucket.lease
	if l.isRenewing {
		return leaseArgs{}
	}
	args := leaseArgs{IsRenewal: true, RenewedAt: l.renewedAt, Leased: l.counted, Unused: b.leasedDebt()}
	args.Missing = min(max(b.redisDebt(now), args.Unused), args.Leased)
	if want > 0 && b.limit.Kind == TokenBucket && b.limit.Scope != ScopeGlobal && b.limit.canLease() {
		args.Extra = l.nextSize(it.cost)
	}
	l.startRenewal()
	return args
}

// finishRenewal updates the lease with the result of the item's call, if that call was a renewal.
func (it *item) finishRenewal(sent instant, answer *itemReply) {
	if !it.args.Lease.IsRenewal {
		return
	}

	if answer.err != nil {
		it.bucket.lease.failRenewal()
		return
	}

	granted := max(it.taken-it.args.Request.Need, 0)
	counted := it.args.Lease.Unused + granted.toDebt(it.interval)
	it.bucket.lease.confirmRenewal(sent, answer.at, counted, it.args.Limit.IdleTimeout)
}

// refundLease refunds the tokens that are left.
func (b *bucket) refundLease(v view) {
	if b.lease.tokens > 0 {
		b.chargeLease(v.now)
		b.addUnsynced(-b.leasedDebt(), v)
		b.lease.drop()
	}
}

// expireLease drops leased tokens that were not used in time, or that were leased before a reload has changed the
// limit. The tokens of a quota or of a slow rate would be missing for a long time, so they are refunded.
func (b *bucket) expireLease(v view) {
	if b.lease.tokens == 0 {
		return
	}
	isSameLimit := b.redis.reply.interval == b.limit.interval() && b.redis.reply.burstOffset == b.limit.burstOffset()
	if v.now < b.lease.expiresAt && isSameLimit && b.limit.canLease() {
		return
	}
	refilled := debt(max(v.now.sub(b.lease.expiresAt), 0)) // Redis refills leased tokens only after their expiry
	if b.limit.Kind == Quota || !b.limit.canLease() {
		b.refundLease(v)
	} else if missing := b.leasedDebt() - refilled; isSameLimit && missing > debt(leaseTime) {
		b.addUnsynced(-missing, v)
	}
	b.lease.drop()
}

// leaseSize returns how many tokens to lease even if less than half of the bucket is left. For token buckets, it is 0
// unless they are busy. All nodes together never hold more than a quarter of the burst.
func (b *bucket) leaseSize(limit *Limit, cost tokens, nodes int) tokens {
	demand := b.lease.demand.estimate()
	if !limit.canLease() || (limit.Kind == TokenBucket && limit.Scope != ScopeGlobal && demand < busyDemand) {
		return 0
	}
	size := tokens(math.Ceil(demand))
	most := min(tokens(limit.Capacity/(4*nodes)), tokens(debt(busyTime)/limit.interval()))
	if limit.Kind == Quota {
		// No node may lease the last tokens of a quota. And if Redis loses its data, leases may be lost too.
		left := tokens(max(limit.burstOffset()-b.redis.tat.sub(quotaClock), 0) / tokenTime)
		size, most = b.lease.nextSize(cost), left/tokens(64*nodes)
	}
	if most < 2*cost {
		return 0
	}
	return min(max(size, cost), most)
}

// renewEarly adds the item to a background query if its lease should be renewed before it ends. renewal can be nil.
func (it *item) renewEarly(renewal *query, v view) *query {
	b := it.bucket
	l := &it.bucket.lease
	last := &it.bucket.redis.reply
	// The next requests of a busy bucket must not wait for Redis.
	runsOut := it.leaseSize > 0 && l.counted >= it.interval.times(earlyLease) && 8*l.tokens.toDebt(it.interval) <= l.counted &&
		it.availableAt(it.leaseSize) <= b.limit.clock(v.now)
	// If few nodes use the bucket, each has a larger share without Redis, see [bucket.nodes]. That needs a reply after
	// the number has settled, and a node that is not idle. A large lease would cause no call in time.
	settledAt := l.settledAt(last.nodes)
	keepsShare := last.nodes > 0 && last.nodes < v.Members &&
		(l.expiresAt.sub(v.now) <= keepAliveTime || (last.at < settledAt && settledAt <= v.now))
	if l.isRenewing || (!runsOut && !keepsShare) {
		return renewal
	}
	if renewal == nil {
		renewal = newQuery()
		renewal.state.Store(inBackground)
	}
	call := item{limit: it.limit, bucket: b, cost: it.cost, leaseSize: it.leaseSize, decidedBy: byRedis}
	call.interval = it.interval
	call.burstOffset = it.burstOffset
	call.startCall(0, it.leaseSize, v)
	renewal.items = append(renewal.items, call)
	return renewal
}

// renewsWithOthers reports whether the lease should be renewed now, because the request needs a call for another bucket
// anyway. It must not be rejected because other nodes have emptied this one.
func (it *item) renewsWithOthers(now instant) bool {
	b := it.bucket
	return !b.lease.isRenewing && 2*b.leasedDebt() <= b.lease.counted && 2*b.usedDebt(now) <= it.burstOffset
}
