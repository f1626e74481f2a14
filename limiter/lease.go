package limiter

import (
	"math"
	"time"
)

const (
	// leaseTime is how long a node can use leased tokens. Redis counts them for at least as long, see leases.lua.
	leaseTime = int64(20 * time.Second)
	// keepAliveTime is how long before its expiry a lease is renewed, if few nodes use the bucket.
	keepAliveTime = int64(5 * time.Second)
	// leaseRefundTime is how long a node spends refunding leases at shutdown. The remaining leases expire.
	leaseRefundTime = time.Second
	// firstLease is the number of tokens that a node leases when it has used none yet. Otherwise, users who switch
	// nodes would leave many unused tokens behind.
	firstLease = 4

	// busyTime is how much demand a lease on a busy bucket covers, even if the bucket is nearly empty.
	busyTime = int64(50 * time.Millisecond)
	// busyDemand is the number of tokens per busyTime, 50 per second, at which a bucket counts as busy.
	busyDemand = 2.5
	// earlyLease is the smallest lease that is worth renewing before it runs out.
	earlyLease = 16
)

// lease is a number of tokens that this node has taken from a bucket before it needs them. A call for the bucket renews
// it, unless another renewal is in progress: Redis learns how many tokens are left, and adds some.
type lease struct {
	tokens     int   // remaining tokens
	used       int   // tokens that were used since the last renewal began
	counted    int64 // what Redis counts for this lease, as the time in which it is refilled
	renewedAt  int64 // Unix time in microseconds, by the Redis clock
	expiresAt  int64 // when the remaining tokens expire
	isRenewing bool
	lastID     int64 // ID of the last renewal
	firstLost  int64 // ID of the first renewal that Redis may have executed since the last reply; 0: none

	// Renewals also tell Redis which nodes use the bucket, see [bucket.nodes].
	since       int64 // when the node began to use the bucket; since then, it has not been idle
	idleTimeout int64 // the limit's idle timeout at the last renewal; 0: never renewed
}

// isIdle reports whether the last renewal is older than the timeout.
func (l *lease) isIdle(now, timeout int64) bool { return now >= l.expiresAt-leaseTime+timeout }

// settledAt returns the earliest time at which a reply with this node count can be trusted. If there are others, they
// must all have had the time to learn of this node, or to become idle.
func (l *lease) settledAt(nodes int) int64 {
	if nodes > 1 {
		return l.since + leaseTime + l.idleTimeout
	}
	return l.since + settleTime
}

// awaitRecount distrusts the number of nodes for two idle timeouts. Redis needs that long to count them all again.
func (l *lease) awaitRecount(now int64) { l.since = now + max(2*l.idleTimeout-settleTime, 0) }

// canLease reports whether nodes may take tokens before they need them. With a queue, requests with leased
// tokens would jump it.
func (l *Limit) canLease() bool { return !l.Strict && !l.Shadow && l.Wait == 0 && l.CostFrom == "" }

// next returns how many tokens to lease next: twice as many as were used since the last call.
func (l *lease) next(cost int) int { return max(2*(l.used+cost), firstLease) }

// chargeLease notes that all tokens of the lease were missing in the bucket until now, even if it was refilled since
// the last call. Otherwise, clients could use the whole burst and the lease.
func (b *bucket) chargeLease(now int64) {
	clock := b.limit.clock(now)
	if tat := clock + times(b.limit.interval(), b.lease.tokens); tat > b.redis.tat {
		usedLocally := max(b.tat-max(b.redis.tat, clock), 0)
		b.redis.tat, b.tat = tat, tat+usedLocally
	}
}

// useLease admits an item with leased tokens.
func (it *item) useLease(now int64) {
	b := it.bucket
	b.chargeLease(now)
	b.lease.tokens -= it.cost
	b.lease.used += it.cost
	it.result = b.admission(it, now)
}

// restoreLeases undoes useLease, because another bucket may reject the request.
func (q *query) restoreLeases() {
	for i := range q.items {
		if it := &q.items[i]; it.decidedBy == byLease {
			it.bucket.lease.tokens += it.cost
			it.bucket.lease.used -= it.cost
		}
	}
}

// startRenewal returns the arguments with which a call takes a lease, or renews it.
func (b *bucket) startRenewal(it *item, v view) leaseArgs {
	l := &b.lease
	if l.isRenewing {
		return leaseArgs{}
	}
	l.lastID = max(l.lastID+1, v.now) // based on the time, so it keeps growing if the bucket is evicted and recreated
	args := leaseArgs{
		id: l.lastID, firstLost: l.firstLost, renewedAt: l.renewedAt, leased: l.counted, unused: times(b.limit.interval(), l.tokens),
	}
	args.missing = min(max(b.redis.tat-b.limit.clock(v.now), args.unused), args.leased)
	if it.want > 0 && b.limit.Kind == TokenBucket && b.limit.Scope != ScopeGlobal && b.limit.canLease() {
		args.extra = l.next(it.cost)
	}
	l.isRenewing, l.used, l.counted = true, 0, 0 // without a reply, this node does not know what Redis counts
	return args
}

// endRenewal notes the result of a call. If its reply is lost, Redis may have leased tokens that nobody uses. For a
// rate, they stop counting within 40 seconds. For a quota, the next renewal has them refunded.
func (b *bucket) endRenewal(it *item, sent int64, answer *itemReply) {
	l := &b.lease
	if it.renewal.id == 0 {
		return
	}
	l.isRenewing = false
	switch {
	case answer.err == nil:
		before := l.idleTimeout
		l.idleTimeout = it.idleTimeout
		if before == 0 || l.isIdle(sent, before) {
			l.since = max(l.since, sent)
		} else if before != l.idleTimeout {
			l.awaitRecount(sent) // after a reload, Redis counts in periods of another length
		}
		l.counted = it.renewal.unused + times(it.interval, max(it.taken-it.need, 0))
		l.renewedAt, l.expiresAt, l.firstLost = answer.at, sent+leaseTime, 0
	case it.isUncertain && l.firstLost == 0:
		l.firstLost = it.renewal.id
	}
}

// addToLease adds tokens that no request has used, as far as Redis counts them for the lease. It returns how many are
// left, which must be refunded. Otherwise, a client could collect tokens on all nodes, and use them at the same moment.
func (b *bucket) addToLease(n int) (left int) {
	added := min(n, max(int(b.lease.counted/b.limit.interval())-b.lease.tokens, 0))
	b.lease.tokens += added
	return n - added
}

// refundLease refunds the tokens that are left.
func (b *bucket) refundLease(v view) {
	if b.lease.tokens > 0 {
		b.chargeLease(v.now)
		b.addUnsynced(-times(b.limit.interval(), b.lease.tokens), v)
		b.lease.tokens = 0
	}
}

// expireLease drops leased tokens that were not used in time, or that were leased before a reload has changed the
// limit. The tokens of a quota or of a slow rate would be missing for a long time, so they are refunded.
func (b *bucket) expireLease(v view) {
	if b.lease.tokens == 0 {
		return
	}
	isSameLimit := b.redis.interval == b.limit.interval() && b.redis.burstOffset == b.limit.burstOffset()
	if v.now < b.lease.expiresAt && isSameLimit && b.limit.canLease() {
		return
	}
	if b.limit.Kind == Quota || !b.limit.canLease() {
		b.refundLease(v)
	} else if missing := times(b.limit.interval(), b.lease.tokens) - max(v.now-b.lease.expiresAt, 0); isSameLimit && missing > leaseTime {
		b.addUnsynced(-missing, v) // they have been refilled only since the expiry
	}
	b.lease.tokens = 0
}

// leaseSize returns how many tokens to lease even if less than half of the bucket is left. For token buckets, it is 0
// unless they are busy. All nodes together never hold more than a quarter of the burst.
func (b *bucket) leaseSize(limit *Limit, cost, nodes int) int {
	demand := b.demand.tokens()
	if !limit.canLease() || limit.Kind == TokenBucket && limit.Scope != ScopeGlobal && demand < busyDemand {
		return 0
	}
	size, most := int(math.Ceil(demand)), min(limit.Capacity/(4*nodes), int(busyTime/limit.interval()))
	if limit.Kind == Quota {
		// Towards the end of a quota, no node may lease the last tokens. And if Redis loses its data,
		// leases may be lost too.
		size, most = b.lease.next(cost), int(max(limit.burstOffset()-b.redis.tat, 0)/tokenTime)/(64*nodes)
	}
	if most < 2*cost {
		return 0
	}
	return min(max(size, cost), most)
}

// renewEarly adds the item to a background query if its lease should be renewed before it ends. renewal can be nil.
func (it *item) renewEarly(renewal *query, v view) *query {
	b, l := it.bucket, &it.bucket.lease
	// The next requests of a busy bucket must not wait for Redis.
	runsOut := it.leaseSize > 0 && l.counted >= earlyLease*it.interval && 8*times(it.interval, l.tokens) <= l.counted &&
		b.redis.tat+times(it.interval, it.leaseSize)-it.burstOffset <= b.limit.clock(v.now)
	// If few nodes use the bucket, each has a larger share without Redis, see [bucket.nodes]. That needs a reply after
	// the number has settled, and a node that is not idle. A large lease would cause no call in time.
	settledAt := l.settledAt(b.redis.nodes)
	keepsShare := b.redis.nodes > 0 && b.redis.nodes < v.Members &&
		(l.expiresAt-v.now <= keepAliveTime || b.redis.readAt < settledAt && settledAt <= v.now)
	if l.isRenewing || !runsOut && !keepsShare {
		return renewal
	}
	if renewal == nil {
		renewal = newQuery()
		renewal.state.Store(inBackground)
	}
	call := item{limit: it.limit, bucket: b, cost: it.cost, leaseSize: it.leaseSize, decidedBy: byRedis}
	call.interval, call.burstOffset, call.want = it.interval, it.burstOffset, it.leaseSize
	call.startCall(v)
	renewal.items = append(renewal.items, call)
	return renewal
}

// renewsWithOthers reports whether the lease should be renewed now, because the request needs a call for another bucket
// anyway. It must not be rejected because other nodes have emptied this one.
func (b *bucket) renewsWithOthers(it *item, now int64) bool {
	return !b.lease.isRenewing && 2*times(b.limit.interval(), b.lease.tokens) <= b.lease.counted && 2*b.usedTime(now) <= it.burstOffset
}

// demand estimates how many tokens of a bucket this node needs per busyTime: an exponential moving average with a
// half-life of one period.
type demand struct {
	period  int64 // index of the current period
	current float32
	average float32
}

func (d *demand) add(n int, now int64) {
	period := now / busyTime
	if passed := period - d.period; passed > 0 {
		d.average = (d.average + d.current) / 2
		if passed > 1 {
			d.average = float32(math.Ldexp(float64(d.average), -int(min(passed-1, 64))))
		}
		d.period, d.current = period, 0
	}
	d.current += float32(n)
}

func (d *demand) tokens() float64 { return float64(max(d.average, d.current)) }
