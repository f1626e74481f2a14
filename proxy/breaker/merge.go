package breaker

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// MarshalBinary returns the full state: all valid reports, including those from peers. This way, a lost
// message can be recovered from any member.
func (g *Group) MarshalBinary() ([]byte, error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.options.Now()
	out := []byte{wire.Version}
	for _, backend := range slices.Sorted(maps.Keys(g.backends)) {
		s := g.backends[backend]
		for _, node := range slices.Sorted(maps.Keys(s.reports)) {
			if r := s.reports[node]; !r.expired(now) {
				out = appendReport(out, backend, node, r, now)
			}
		}
	}
	return out, nil
}

// Merge merges a peer's message or full state. Merging reports is idempotent, commutative and
// associative. An invalid entry causes an error, but the other entries are still merged. If entries
// were dropped for lack of space, the error wraps [ErrTooManyReports].
func (g *Group) Merge(message []byte) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.options.Now()
	entries, invalid := decode(message, now)
	dropped := 0
	for _, e := range entries {
		if !g.mergeLocked(e, now) {
			dropped++
		}
	}

	if dropped > 0 {
		return fmt.Errorf("dropped %d entries: %w", dropped, ErrTooManyReports)
	}
	if invalid != nil {
		return fmt.Errorf("cannot decode breaker message: %w", invalid)
	}
	return nil
}

// mergeLocked stores an entry's report unless a newer one is known. It returns false if there is no
// space for the entry.
func (g *Group) mergeLocked(e entry, now time.Time) bool {
	if e.node == g.options.Self || e.report.expired(now) {
		return true // ignore it: only this node writes its own reports, and expired ones are useless
	}

	s := g.backendLocked(e.backend)
	old := s.reports[e.node]
	switch {
	case old == nil && g.reportCount >= maxReports:
		g.removeIfUnusedLocked(s)
		return false
	case old == nil:
		g.reportCount++
	case e.report.supersedes(old):
		// The new version inherits what this node has recorded locally about the old one.
		e.report.handledIncident = old.handledIncident
		e.report.refuted = old.refuted
		e.report.lastSuspicion = old.lastSuspicion
	default:
		// The report is a duplicate or outdated. Expiry is sent as a remaining duration, so each copy's time in transit
		// makes it seem to expire later. Of two copies of the same report, keep the earlier expiry.
		if e.report.compare(old) == 0 && e.report.expires.Before(old.expires) {
			old.expires = e.report.expires // old copies must not extend the life of a report
		}
		return true
	}

	s.reports[e.node] = e.report
	if s.breaker != nil {
		s.breaker.onPeerReportLocked(e.node, e.report, now)
	}
	return true
}
