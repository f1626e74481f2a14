package breaker

import (
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// resuspectAfter is how long a peer must wait before it can make the same breaker suspect again. With an
// error rate of 1 %, every suspicion has a 1 % chance to open the breaker of a healthy backend.
const resuspectAfter = 30 * time.Second

// sentReport describes this node's last report about a backend.
type sentReport struct {
	kind       reportKind
	failingAt  time.Time // when consecutive failures were last reported
	incidentID uint64
	firsthand  bool
}

// publishLocked updates this node's report and sends it to all peers. While reports are suppressed, a negative report
// is retracted instead.
func (b *Breaker) publishLocked(kind reportKind, now time.Time) {
	g := b.group
	s := b.backend
	if kind.isNegative() && g.isSuppressedLocked(now) {
		kind = reportNone
	}

	nothingToRetract := kind == reportNone && !b.sent.kind.isNegative()
	b.sent.kind = kind
	if b.isReleased() || nothingToRetract {
		return
	}

	if s.reports[g.options.Self] == nil {
		g.reportCount++ // maxReports does not apply to this node's own reports
	}
	r := &peerReport{
		version:     g.nextVersionLocked(),
		kind:        kind,
		firsthand:   b.sent.firsthand || kind == reportFailing,
		probesAlone: b.probe.alone,
		incidentID:  b.sent.incidentID,
		attempt:     b.probe.next.attempt,
		since:       b.since,
		probeAt:     b.probe.next.at,
		expires:     now.Add(reportTTL),
	}
	s.reports[g.options.Self] = r

	g.sendLocked(appendReport([]byte{wire.Version}, s.name, g.options.Self, r, now))
}

// replayReportsLocked handles reports that arrived too early: before this node used the backend, or
// before their sender was a member.
func (b *Breaker) replayReportsLocked(now time.Time) {
	for peer, r := range b.backend.peerReports(now) {
		if r.kind.isNegative() {
			b.onPeerReportLocked(peer, r, now)
		}
	}
}

// onPeerReportLocked reacts to a peer's report. It ignores reports from nodes that are not live members.
func (b *Breaker) onPeerReportLocked(peer string, r *peerReport, now time.Time) {
	if b.isManualLocked() || !slices.Contains(b.group.options.Members(), peer) {
		return
	}

	r.probeAt = earlier(r.probeAt, now.Add(b.settings.Load().openFor()))
	switch {
	case r.kind == reportSuccess:
		b.onPeerSuccessLocked(peer, now)
	case r.kind.isNegative() && r.incidentID != r.handledIncident:
		r.handledIncident = r.incidentID
		r.refuted = false
		b.onPeerFailureLocked(peer, r, now)
	case b.state == Suspect && b.backend.reportingPeer(now) == "":
		b.setStateLocked(Closed, CauseReportsGone, peer, now)
	}
	b.updateFastPathLocked(now)
}

// onPeerFailureLocked reacts to a new incident at a peer. The breaker opens if a majority sees failures
// (rule 3), or else becomes suspect if the peer has opened its breaker (rule 2).
func (b *Breaker) onPeerFailureLocked(peer string, r *peerReport, now time.Time) {
	b.epochs.advance(false)
	if r.kind.isOpen() && b.probe.alone { // return to the cluster's probe schedule
		b.probe.alone = false
		b.probe.next = probeSchedule{at: now.Add(b.settings.Load().openFor())}
	}

	if b.state.isTripped() {
		return
	}
	b.openIfMajorityLocked(peer, now)
	if b.state.isTripped() {
		return
	}

	maySuspect := r.lastSuspicion.IsZero() || now.Sub(r.lastSuspicion) >= resuspectAfter
	if r.kind.isOpen() && b.state == Closed && maySuspect {
		r.lastSuspicion = now
		b.setStateLocked(Suspect, CausePeerOpened, peer, now)
	}
}

// onPeerSuccessLocked closes the breaker if only reports from peers had opened it. If this node saw
// failures itself, it probes first.
func (b *Breaker) onPeerSuccessLocked(peer string, now time.Time) {
	b.group.recordContradictionLocked(b, now)

	switch {
	case b.state == HalfOpen && b.probe.running:
		b.probe.alone = true // the result of the running probe decides
	case b.state.isTripped() && !b.opening.locally:
		b.closeLocked(CausePeerSuccess, peer, now)
		b.publishLocked(reportNone, now)
	case b.state.isTripped() && !b.probe.alone:
		b.probe.alone = true
		b.probe.next.at = now
		b.publishLocked(reportOpen, now)
	case b.state == Suspect && b.backend.reportingPeer(now) == "":
		b.setStateLocked(Closed, CauseReportsGone, peer, now)
	}
}

// openIfMajorityLocked opens the breaker if more than half of the live members, and at least two,
// saw failures themselves. Breakers opened by reports do not count: otherwise one isolated node and
// one random error would be a majority of three.
func (b *Breaker) openIfMajorityLocked(peer string, now time.Time) {
	failing := 0
	if b.observed.isFailing() {
		failing++
	}
	for _, r := range b.backend.peerReports(now) {
		if r.kind.isNegative() && r.firsthand && !r.refuted {
			failing++
		}
	}

	isMajority := failing >= 2 && 2*failing > len(b.group.options.Members())
	if isMajority {
		b.openLocked(CauseMajority, peer, now)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
