package breaker

import "time"

// opening is when and why a breaker last opened.
type opening struct {
	at            time.Time
	locally       bool // by results or health checks of this node, not only by reports of peers
	byHealthCheck bool
}

func (b *Breaker) openLocked(cause Cause, peer string, now time.Time) {
	locally := cause != CauseMajority && cause != CauseSuspicion
	b.scheduleFirstProbeLocked(locally, now)
	b.sent.firsthand = locally || b.observed.isFailing()
	b.resetLocked()
	b.opening = opening{at: now, locally: locally}
	b.setStateLocked(Open, cause, peer, now)
	b.sent.incidentID = b.group.nextVersionLocked()
	b.publishLocked(reportOpen, now)
}

func (b *Breaker) closeLocked(cause Cause, peer string, now time.Time) {
	b.slowStart = newSlowStart(now, now.Sub(b.opening.at), b.settings.Load().openFor())
	b.resetLocked()
	b.backend.refuteReports() // earlier reports belong to the outage that just ended
	b.setStateLocked(Closed, cause, peer, now)
}

func (b *Breaker) resetLocked() {
	b.opening.locally = false
	b.opening.byHealthCheck = false
	b.probe.alone = false
	b.probe.running = false
	b.observed.reset()
}

func (b *Breaker) setStateLocked(to State, cause Cause, peer string, now time.Time) {
	from := b.state
	b.state = to
	b.since = now
	b.epochs.advance(to >= HalfOpen || from >= HalfOpen)
	b.epochs.minConfirm = b.epochs.minRefute
	b.notify(Change{From: from, To: to, Cause: cause, By: peer})
}
