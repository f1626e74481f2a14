package breaker

import "time"

const (
	// suppressFor is how long an isolated node sends no negative reports.
	suppressFor = 10 * time.Second
	// successTTL is the longest time for which a successful request counts as proof that this node's network works.
	successTTL = 5 * time.Second
)

// isSuppressedLocked reports whether this node must withhold negative reports, because its own network seems to be
// broken (see looksIsolatedLocked). As a side effect, it starts the suppression if the node has just begun to look
// isolated.
func (g *Group) isSuppressedLocked(now time.Time) bool {
	if !g.suppressedUntil.IsZero() {
		return now.Before(g.suppressedUntil)
	}
	return g.suppressIfIsolatedLocked(now)
}

// suppressIfIsolatedLocked retracts and suppresses this node's negative reports if the node looks isolated.
// It reports whether it did.
func (g *Group) suppressIfIsolatedLocked(now time.Time) bool {
	if !g.looksIsolatedLocked(now) {
		return false
	}

	g.suppressedUntil = now.Add(suppressFor)
	for _, s := range g.backends {
		if s.breaker != nil && s.breaker.sent.kind.isNegative() {
			s.breaker.publishLocked(reportNone, now)
		}
	}
	return true
}

// looksIsolatedLocked reports whether this node's own network seems broken. That is the case if at
// least two upstreams fail, none works, and a peer has just reported success for a backend that
// fails here.
func (g *Group) looksIsolatedLocked(now time.Time) bool {
	if g.contradictedAt.IsZero() || now.Sub(g.contradictedAt) > suppressFor {
		return false
	}

	failingUpstream := ""
	severalFail := false
	for _, s := range g.backends {
		b := s.breaker
		if b == nil || b.forced != nil {
			continue
		}
		if b.observed.sawSuccess.Load() {
			return false
		}
		if b.failsLocallyLocked() {
			severalFail = severalFail || (failingUpstream != "" && failingUpstream != b.upstream)
			failingUpstream = b.upstream
		}
	}
	return severalFail
}

// failsLocallyLocked reports whether this node has seen the backend fail itself, and not only through peers.
func (b *Breaker) failsLocallyLocked() bool {
	return b.observed.isFailing() || (b.state.isTripped() && b.opening.locally)
}

// recordContradictionLocked handles a peer's report of success for b's backend. If that backend fails for this node,
// the fault may be in this node's network, so it records the time and checks for isolation.
func (g *Group) recordContradictionLocked(b *Breaker, now time.Time) {
	if b.failsLocallyLocked() {
		g.contradictedAt = now
		if g.suppressedUntil.IsZero() {
			g.suppressIfIsolatedLocked(now)
		}
	}
}

// resumeReportsLocked ends the suppression of negative reports, and sends a report for each backend that still fails.
// The reports keep their incident IDs, so peers do not react to the same incident twice.
func (g *Group) resumeReportsLocked(now time.Time) {
	g.suppressedUntil = time.Time{}
	g.contradictedAt = time.Time{}

	for _, s := range g.backends {
		if b := s.breaker; b != nil && b.forced == nil {
			switch {
			case b.state == Open:
				b.publishLocked(reportOpen, now)
			case b.state == HalfOpen:
				b.publishLocked(reportProbing, now)
			case b.observed.isFailing():
				b.publishLocked(reportFailing, now)
			}
		}
	}
}

// ReportsSuppressed reports whether this node withholds negative reports because all its requests
// fail while peers report success.
func (g *Group) ReportsSuppressed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	return !g.suppressedUntil.IsZero() && g.options.Now().Before(g.suppressedUntil)
}

// resetSuccessesLocked clears sawSuccess on all breakers once per successTTL, so that only recent successes
// count as proof that the network works.
func (g *Group) resetSuccessesLocked(now time.Time) {
	if now.Sub(g.successesResetAt) < successTTL {
		return
	}

	g.successesResetAt = now
	for _, s := range g.backends {
		if s.breaker != nil {
			s.breaker.observed.sawSuccess.Store(false)
		}
	}
}
