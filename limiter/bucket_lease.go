package limiter

import (
	"math"
	"time"
)

// lease holds the tokens of a [bucket] that this node has taken from Redis in advance, so that it can admit requests
// without a call. Only its methods change it.
//
// Every call for the bucket renews the lease, unless another renewal is in progress: Redis learns how many tokens are
// left, and adds some.
type lease struct {
	tokens    tokens  // the tokens that are left
	interval  debt    // the debt of each of them; the limit may have changed since
	used      tokens  // the tokens that requests have used since the last renewal began
	counted   debt    // the size of the lease as Redis has recorded it
	expiresAt instant // when the remaining tokens expire, which is leaseTime after the last renewal
	demand    demand  // decides the size of the next lease

	isRenewing bool        // a call is renewing the lease
	renewedAt  unixSeconds // when Redis executed the last renewal that has a reply; Redis finds the lease by it

	// Redis also uses renewals to count the nodes that use the bucket, see [bucket.nodes]. It counts a node for one
	// to two idle timeouts after its last renewal.
	idlePeriods uint32  // see [lease.idleTimeout]; in units of leaseTime
	activeSince instant // since when the node has renewed without a gap of an idle timeout
}

// idleTimeout returns the limit's idle timeout at the last renewal, or 0 before the first one.
func (l *lease) idleTimeout() time.Duration { return time.Duration(l.idlePeriods) * leaseTime }

// use takes n tokens for a request.
func (l *lease) use(n tokens) {
	l.tokens -= n
	l.used += n
}

// restore undoes [lease.use].
func (l *lease) restore(n tokens) {
	l.tokens += n
	l.used -= n
}

// add puts up to n unused tokens into the lease. interval is the debt of one token. It returns how many tokens did not
// fit, and the caller must refund these.
//
// A lease never grows beyond the size that Redis has recorded, because Redis keeps only that many tokens from being
// refilled. Otherwise a client could collect tokens on all nodes, and use them on top of a full burst.
func (l *lease) add(n tokens, interval debt) (excess tokens) {
	room := max(tokens(l.counted/interval)-l.tokens, 0)
	added := min(n, room)
	l.tokens += added
	l.interval = interval
	return n - added
}

// drop discards the tokens that are left, without refunding them.
func (l *lease) drop() { l.tokens = 0 }

// nextSize returns how many tokens to lease next: twice as many as were used since the last call, including the cost of
// the current request.
func (l *lease) nextSize(cost tokens) tokens { return max(2*(l.used+cost), firstLease) }

// startRenewal records that a call is renewing the lease.
func (l *lease) startRenewal() {
	l.isRenewing = true
	l.used = 0
	l.counted = 0 // until the reply arrives, this node does not know what Redis counts
}

// failRenewal records that the renewal has failed.
//
// If only the reply was lost, Redis has charged tokens that this node never received. It stops counting them as leased
// within 40 seconds.
func (l *lease) failRenewal() { l.isRenewing = false }

// confirmRenewal records a successful renewal. sent is when this node sent the call, and executed is when Redis ran it.
// counted is the new size of the lease in Redis. Redis counts this node as a user of the bucket for at least
// another idleTimeout.
func (l *lease) confirmRenewal(sent instant, executed unixMicros, counted debt, idleTimeout time.Duration) {
	previousTimeout := l.idleTimeout()
	l.idlePeriods = uint32(idleTimeout / leaseTime)

	isFirstRenewal := previousTimeout == 0
	if isFirstRenewal || l.isIdle(sent, previousTimeout) {
		l.activeSince = max(l.activeSince, sent)
	} else if previousTimeout != idleTimeout {
		l.awaitRecount(sent) // a reload has changed the timeout, which disrupts the node count in Redis
	}

	l.isRenewing = false
	l.counted = counted
	l.expiresAt = sent.add(leaseTime)
	l.renewedAt = executed.toSeconds()
}

// isIdle reports whether the last renewal, which was leaseTime before expiresAt, is older than the timeout.
func (l *lease) isIdle(now instant, timeout time.Duration) bool {
	return now >= l.expiresAt.add(timeout-leaseTime)
}

// countTrustedAt returns the time from which the node count in a reply can be trusted, given that count. This node must
// have used the bucket for a while first. If it is not the only one, it waits for more than an idle timeout. By then,
// each other node has either received a count that includes this node, or has stopped trusting its own count. See
// [bucket.nodes].
func (l *lease) countTrustedAt(nodes int32) instant {
	if nodes > 1 {
		return l.activeSince.add(leaseTime + l.idleTimeout())
	}
	return l.activeSince.add(stickyTime)
}

// awaitRecount postpones [lease.countTrustedAt] until at least two idle timeouts from now. It is called when the node
// count in Redis may be too low, because Redis needs that long to count all nodes again.
func (l *lease) awaitRecount(now instant) {
	l.activeSince = now.add(max(2*l.idleTimeout()-stickyTime, 0))
}

// demand estimates how many tokens this node needs from a bucket in one period of busyTime. It is an exponential moving
// average with a half-life of one period.
type demand struct {
	period  uint32  // the index of the current period, which wraps around after some years
	current float32 // the tokens requested in the current period
	average float32 // the tokens per period before the current one
}

// add records a request for n tokens.
func (d *demand) add(n tokens, now instant) {
	const maxHalvings = 64

	period := uint32(now / instant(busyTime))
	if isFirstRequest := *d == (demand{}); isFirstRequest {
		d.period = period
	}

	if passed := int32(period - d.period); passed > 0 {
		d.average = (d.average + d.current) / 2
		if passed > 1 {
			// Each period without requests halves the average again.
			halvings := int(min(passed-1, maxHalvings))
			d.average = float32(math.Ldexp(float64(d.average), -halvings))
		}

		d.period = period
		d.current = 0
	}

	d.current += float32(n)
}

// estimate returns the tokens per period. It uses the current period if that is already above the average, so that
// leases grow as soon as the demand does.
func (d *demand) estimate() float64 { return float64(max(d.average, d.current)) }
