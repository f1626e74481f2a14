package breaker

import (
	"cmp"
	"iter"
	"time"
)

const (
	// reportTTL is how long a report is valid. Its node renews it after a third of that time.
	reportTTL = 30 * time.Second
	// maxReports limits the reports kept for all backends together.
	maxReports = 4096
	// maxOverrides limits the entries in the replicated map of overrides.
	maxOverrides = 1024
	// maxName limits the name of a backend or node, in bytes.
	maxName = 512
	// maxAttempt caps the probe counter, probeSchedule.attempt.
	maxAttempt = 1 << 32
)

// reportKind is what a report says about a backend. reportFailing, reportOpen and reportProbing are called negative:
// they say that the backend is failing.
type reportKind uint8

const (
	reportNone    reportKind = iota // retracts the previous report
	reportSuccess                   // a request has just succeeded
	reportFailing                   // consecutive failures, breaker still closed
	reportOpen                      // the breaker is open
	reportProbing                   // open, with a probe in flight
	reportKindCount
)

func (r reportKind) isNegative() bool { return r >= reportFailing }

func (r reportKind) isOpen() bool { return r >= reportOpen }

// peerReport is what one node reports about one backend. Only that node creates new versions of it,
// and all nodes keep a copy.
type peerReport struct {
	version uint64
	kind    reportKind
	// firsthand is set if the node itself saw consecutive failures. Only these reports count
	// towards a majority.
	firsthand bool
	// probesAlone is set if other nodes report success. The node then probes on its own schedule,
	// which peers must not follow.
	probesAlone bool
	incidentID  uint64    // identifies one series of failures, so that peers react to it only once
	attempt     uint64    // number of probes since the backend was opened
	since       time.Time // last transition of the node's breaker
	probeAt     time.Time // when the next probe is due
	expires     time.Time

	// The fields below are local. They are not sent, and a new version of the report inherits them.

	handledIncident uint64    // last incidentID this node reacted to
	refuted         bool      // a request from this node has succeeded since the report, so it no longer counts
	lastSuspicion   time.Time // when the report last made this breaker suspect
}

// supersedes reports whether p replaces old. Reports are ordered by version, and then by content, so
// that all nodes keep the same report even if a faulty node uses a version twice.
func (p *peerReport) supersedes(old *peerReport) bool {
	return p.compare(old) > 0
}

func (p *peerReport) compare(old *peerReport) int {
	return cmp.Or(
		cmp.Compare(p.version, old.version),
		cmp.Compare(p.kind, old.kind),
		cmp.Compare(p.incidentID, old.incidentID),
		cmp.Compare(p.attempt, old.attempt),
		cmp.Compare(p.flags(), old.flags()),
	)
}

// These are the bits of an encoded report's flags.
const (
	flagFirsthand = 1 << iota
	flagProbesAlone
)

func (p *peerReport) flags() byte {
	var out byte
	if p.firsthand {
		out |= flagFirsthand
	}
	if p.probesAlone {
		out |= flagProbesAlone
	}
	return out
}

// expired reports whether the report is no longer valid. An expired report is ignored, but kept for another reportTTL.
// If it were deleted at once, an older version that arrives late would be accepted as new.
func (p *peerReport) expired(now time.Time) bool { return !now.Before(p.expires) }

// backendState is everything a node knows about one backend: the reports of all nodes, the
// override, and the breaker if this node uses the backend.
type backendState struct {
	group    *Group
	name     string
	reports  map[string]*peerReport // by node name, including this node
	override *override
	breaker  *Breaker
	refs     int // calls of Group.Add minus calls of Breaker.Release
}

// peerReports iterates over the unexpired reports of live peers, with each peer's name.
func (s *backendState) peerReports(now time.Time) iter.Seq2[string, *peerReport] {
	return func(yield func(string, *peerReport) bool) {
		for _, node := range s.group.options.Members() {
			r := s.reports[node]
			isValid := r != nil && node != s.group.options.Self && !r.expired(now)
			if isValid && !yield(node, r) {
				return
			}
		}
	}
}

// reportingPeer returns a live peer that reports the backend as open, or "" if there is none. It skips reports that a
// success on this node has refuted. Of several peers, it returns the first by name.
func (s *backendState) reportingPeer(now time.Time) string {
	first := ""
	for node, r := range s.peerReports(now) {
		if r.kind.isOpen() && !r.refuted && (first == "" || node < first) {
			first = node
		}
	}
	return first
}

// refuteReports marks all negative reports as refuted, because a later request or health check has succeeded. They then
// no longer count toward a suspicion or a majority.
func (s *backendState) refuteReports() {
	for _, r := range s.reports {
		r.refuted = r.refuted || r.kind.isNegative()
	}
}

func (s *backendState) hasUnrefutedReports() bool {
	for node, r := range s.reports {
		if node != s.group.options.Self && r.kind.isNegative() && !r.refuted {
			return true
		}
	}
	return false
}

// isHeldOpenBy reports whether node has an unexpired report that its breaker for the backend is open.
func (s *backendState) isHeldOpenBy(node string, now time.Time) bool {
	r := s.reports[node]
	return r != nil && !r.expired(now) && r.kind.isOpen()
}
