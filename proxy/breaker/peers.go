package breaker

import (
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// resuspectAfter is how long a node cannot make the same peer suspect again. With an error rate of
// 1 %, every suspicion has a 1 % chance to open a healthy backend.
const resuspectAfter = 30 * time.Second

// sentReport is the last report of this node about a backend.
type sentReport struct {
	kind       reportKind
	failingAt  time.Time // last report of consecutive failures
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
	nothingToWithdraw := kind == reportNone && !b.sent.kind.isNegative()
	b.sent.kind = kind
	if b.isReleased() || nothingToWithdraw {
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

func (b *Breaker) onPeerFailureLocked(peer string, r *peerReport, now time.Time) {
	b.epochs.advance(false)
	if r.kind.isOpen() && b.probe.alone { // return to the probe schedule of the cluster
		b.probe.alone, b.probe.next = false, probeSchedule{at: now.Add(b.settings.Load().openFor())}
	}
	if b.state >= HalfOpen {
		return
	}
	b.openIfMajorityLocked(peer, now)
	if b.state >= HalfOpen {
		return
	}
	if r.kind.isOpen() && b.state == Closed && (r.lastSuspicion.IsZero() || now.Sub(r.lastSuspicion) >= resuspectAfter) {
		r.lastSuspicion = now
		b.setStateLocked(Suspect, CausePeerOpened, peer, now)
	}
}

// onPeerSuccessLocked closes the breaker if only reports of peers had opened it. If this node saw
// failures itself, it probes first.
func (b *Breaker) onPeerSuccessLocked(peer string, now time.Time) {
	b.group.contradictedLocked(b, now)
	switch {
	case b.state == HalfOpen && b.probe.running:
		b.probe.alone = true // the result of the running probe decides
	case b.state >= HalfOpen && !b.opening.locally:
		b.closeLocked(CausePeerSuccess, peer, now)
		b.publishLocked(reportNone, now)
	case b.state >= HalfOpen && !b.probe.alone:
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
	if failing >= 2 && 2*failing > len(b.group.options.Members()) {
		b.openLocked(CauseMajority, peer, now)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
