package limiter

// redisState is the part of a [bucket] that Redis stores, as far as this node knows. Only its methods change it.
type redisState struct {
	tat      bucketTime // when the bucket is full
	refunded debt       // the refund counter, which resets when its key expires

	pending       tokens     // the tokens that the calls in progress ask for
	pendingCharge debt       // the unsynced charges that the calls in progress carry
	expected      bucketTime // an estimate of tat after the calls in progress, see [redisState.expectedTAT]

	// uncertainSince is when a call failed that Redis may have executed, see [redisState.assume]. It is 0 if no such
	// call is unresolved.
	uncertainSince instant
	// isStale is true if Redis has lost data since the last reply.
	isStale bool

	// reply is the newest reply. Leases, refunds and failed calls change the fields above, but not this one.
	reply lastReply
}

// lastReply is the newest reply from Redis for a bucket.
type lastReply struct {
	at    instant    // when the call was sent, or 0 if Redis has never replied
	tat   bucketTime // the TAT that Redis reported
	nodes int        // how many nodes had recently renewed a lease, or 0 if the limit has no leases

	// The limit had these values at the time of the call. If it has others now, a reload has changed it.
	interval    debt
	burstOffset debt
}

// expectedTAT estimates the TAT after the calls in progress. The caller passes the emission interval.
//
// Replies can overtake each other, so the newest reply may already include some of these calls. Adding all pending
// tokens to its TAT would count those calls twice, so that sum is only an upper bound.
func (r *redisState) expectedTAT(interval debt) bucketTime {
	upperBound := r.tat.add(r.pending.toDebt(interval))
	return min(max(r.expected, r.tat), upperBound)
}

// startCall records a call in progress that asks for want tokens and carries the given unsynced usage.
func (r *redisState) startCall(want tokens, interval, unsynced debt) {
	r.expected = r.expectedTAT(interval).add(want.toDebt(interval))
	r.pending += want
	r.pendingCharge += max(unsynced, 0)
}

// finishCall records that a call is no longer in progress, whether or not it has succeeded. The arguments are the
// values that were passed to [redisState.startCall].
func (r *redisState) finishCall(want tokens, unsynced debt) {
	r.pending -= want
	r.pendingCharge -= max(unsynced, 0)
}

// expectAllPending raises the estimate of [redisState.expectedTAT] to its upper bound.
func (r *redisState) expectAllPending(interval debt) {
	r.expected = r.tat.add(r.pending.toDebt(interval))
}

// applyReply adopts the TAT and the refund counter that Redis has returned. It returns the refunds that this node did
// not know yet. If the reply for a rate is older than the last one, nothing changes and isApplied is false.
func (r *redisState) applyReply(reply lastReply, refunded debt, kind Kind) (newRefunds debt, isApplied bool) {
	switch {
	case kind == Quota:
		// Calls overtake each other. The counters of taken and refunded tokens only grow, so the highest are the
		// newest.
		taken := max(reply.tat.add(refunded), r.tat.add(r.refunded))
		refunded = max(refunded, r.refunded)
		reply.tat = taken.add(-refunded)
		reply.at = max(reply.at, r.reply.at)
	case reply.at < r.reply.at:
		return 0, false // a newer reply arrived first
	}

	if reply.at < r.uncertainSince {
		// Another call has failed since this one was sent, and the reply may not include it.
		reply.tat = max(reply.tat, r.tat)
		refunded = max(refunded, r.refunded)
	} else {
		r.uncertainSince = 0
	}

	newRefunds = max(refunded-r.refunded, 0)

	r.tat = reply.tat
	r.refunded = refunded
	r.isStale = false
	r.reply = reply
	return newRefunds, true
}

// applyRefundMessage adopts the refund counter that Redis has published. It returns the refunds that this node did not
// know yet.
func (r *redisState) applyRefundMessage(refunded debt) (newRefunds debt) {
	if refunded <= r.refunded {
		return 0
	}

	newRefunds = refunded - r.refunded
	r.refunded = refunded
	r.tat = r.tat.add(-newRefunds)
	return newRefunds
}

// assume records a charge to a rate that Redis may or may not have received. A negative amount is a refund. The next
// call sends the absolute level instead of the delta, so it is idempotent.
func (r *redisState) assume(amount debt, limit *Limit, now instant) {
	r.tat = max(r.tat, limit.clock(now)).add(amount)
	r.refunded += max(-amount, 0)
	r.uncertainSince = now
}

// raiseTo moves the TAT forward to tat, unless it is already later.
func (r *redisState) raiseTo(tat bucketTime) { r.tat = max(r.tat, tat) }

// markStale records that Redis has lost data, so that the node must send it what it knows about the bucket.
func (r *redisState) markStale() { r.isStale = true }
