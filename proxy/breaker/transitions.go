package breaker

import "time"

// opening is why a breaker last opened.
type opening struct {
	locally       bool // by this node's results or health checks, not only by reports from peers
	byHealthCheck bool
}

// openLocked opens the breaker, schedules the first probe, and reports a new incident to the peers.
func (b *Breaker) openLocked(cause Cause, peer string, now time.Time) {
	locally := cause != CauseMajority && cause != CauseSuspicion
	b.scheduleFirstProbeLocked(locally, now)
	b.sent.firsthand = locally || b.observed.isFailing()

	b.resetLocked()
	b.opening = opening{locally: locally}
	b.setStateLocked(Open, cause, peer, now)

	b.sent.incidentID = b.group.nextVersionLocked()
	b.publishLocked(reportOpen, now)
}

// closeLocked closes the breaker after an outage. The caller publishes the report.
func (b *Breaker) closeLocked(cause Cause, peer string, now time.Time) {
	b.resetLocked()
	b.backend.refuteReports() // earlier reports belong to the outage that is now over
	b.setStateLocked(Closed, cause, peer, now)
}

// resetLocked clears the reason why the breaker opened, the running probe, and the counted results.
func (b *Breaker) resetLocked() {
	b.opening.locally = false
	b.opening.byHealthCheck = false
	b.probe.alone = false
	b.probe.running = false
	b.observed.reset()
}

// setStateLocked makes a transition, begins a new epoch, and calls Notify. peer is the node that caused the transition,
// or "" for this node's own results.
func (b *Breaker) setStateLocked(to State, cause Cause, peer string, now time.Time) {
	from := b.state
	b.state = to
	b.since = now

	// Requests in flight started under the old state. If either state is open or half-open, ignore their results. In
	// any case, their failures must not confirm a suspicion that began after they started.
	b.epochs.advance(to.isTripped() || from.isTripped())
	b.epochs.minConfirm = b.epochs.minRefute

	b.notify(Change{From: from, To: to, Cause: cause, By: peer})
}
