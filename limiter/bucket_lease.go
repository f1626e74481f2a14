package limiter

import (
	"math"
	"time"
)

// lease is the part of a [bucket] that this node has taken from Redis before it needs it. Only its methods change it.
//
// Every call for the bucket renews the lease, unless another renewal is in progress: Redis learns how many tokens are
// left, and adds some.
type lease struct {
	tokens    tokens  // the tokens that are left
	used      tokens  // the tokens that requests have used since the last renewal began
	counted   debt    // how much Redis counts for this lease
	expiresAt instant // when the remaining tokens expire, which is leaseTime after the last renewal
	demand    demand  // decides the size of the next lease

	isRenewing bool       // a call is renewing the lease
	renewedAt  unixMicros // when Redis executed the last renewal that has a reply; Redis finds the lease by it

	// Renewals also tell Redis which nodes use the bucket, see [bucket.nodes].
	activeSince instant       // since when the node has used the bucket without being idle
	idleTimeout time.Duration // the limit's idle timeout at the last renewal, or 0 before the first one
}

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

// add adds up to n unused tokens with the given emission interval. It returns how many did not fit, and the caller must
// refund these.
//
// A lease never grows beyond what Redis counts for it. Otherwise a client could collect tokens on all nodes and use
// them at the same moment.
func (l *lease) add(n tokens, interval debt) (excess tokens) {
	room := max(tokens(l.counted/interval)-l.tokens, 0)
	added := min(n, room)
	l.tokens += added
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
// If only the reply was lost, Redis may have leased tokens that nobody uses. For a rate, they stop counting within 40
// seconds. For a quota, the next call rolls them back.
func (l *lease) failRenewal() { l.isRenewing = false }

// confirmRenewal records the reply to a renewal that this node sent at sent, and that Redis executed at executed. From
// now on, Redis counts the given amount for the lease, and counts this node as active for idleTimeout.
func (l *lease) confirmRenewal(sent instant, executed unixMicros, counted debt, idleTimeout time.Duration) {
	previousTimeout := l.idleTimeout
	l.idleTimeout = idleTimeout

	isFirstRenewal := previousTimeout == 0
	if isFirstRenewal || l.isIdle(sent, previousTimeout) {
		l.activeSince = max(l.activeSince, sent)
	} else if previousTimeout != idleTimeout {
		l.awaitRecount(sent) // after a reload, Redis counts the nodes in periods of another length
	}

	l.isRenewing = false
	l.counted = counted
	l.expiresAt = sent.add(leaseTime)
	l.renewedAt = executed
}

// isIdle reports whether the last renewal is older than the timeout.
func (l *lease) isIdle(now instant, timeout time.Duration) bool {
	return now >= l.expiresAt.add(timeout-leaseTime)
}

// countTrustedAt returns the earliest time at which a reply that counts this many nodes can be trusted. If there are other
// nodes, all of them must have had the time to learn of this node, or to become idle.
func (l *lease) countTrustedAt(nodes int) instant {
	if nodes > 1 {
		return l.activeSince.add(leaseTime + l.idleTimeout)
	}
	return l.activeSince.add(stickyTime)
}

// awaitRecount distrusts the number of nodes for two idle timeouts. Redis needs that long to count them all again.
func (l *lease) awaitRecount(now instant) {
	l.activeSince = now.add(max(2*l.idleTimeout-stickyTime, 0))
}

// demand estimates how many tokens this node needs from a bucket in one period of busyTime. It is an exponential moving
// average with a half-life of one period.
type demand struct {
	period  int64   // the index of the current period
	current float32 // the tokens requested in the current period
	average float32 // the tokens per period before the current one
}

// add records a request for n tokens.
func (d *demand) add(n tokens, now instant) {
	const maxHalvings = 64

	period := int64(now) / int64(busyTime)
	if passed := period - d.period; passed > 0 {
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

// estimate returns the tokens per period. A rising demand counts at once.
func (d *demand) estimate() float64 { return float64(max(d.average, d.current)) }
