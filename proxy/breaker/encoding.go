package breaker

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
)

// entryReport is the kind of entry that carries a report, and so far the only kind. A message or a full state is a
// sequence of entries. Each is a wire element that begins with its kind and the name of the backend.
const entryReport = 1

// entry is a report with its backend and its sender.
type entry struct {
	backend string
	node    string // sender of the report
	report  *peerReport
}

// appendReport appends node's report about backend to out, as one entry. Times are encoded as durations relative to
// now, because the receiver's clock may differ.
func appendReport(out []byte, backend, node string, r *peerReport, now time.Time) []byte {
	e := wire.AppendBytes([]byte{entryReport}, backend)
	e = wire.AppendBytes(e, node)
	e = binary.AppendUvarint(e, r.version)
	e = append(e, byte(r.kind), r.flags())
	e = binary.AppendUvarint(e, r.incidentID)
	e = binary.AppendUvarint(e, r.attempt)
	e = appendDuration(e, now.Sub(r.since))
	e = appendDuration(e, r.probeAt.Sub(now))
	e = appendDuration(e, r.expires.Sub(now))
	return wire.AppendBytes(out, e)
}

func appendDuration(out []byte, d time.Duration) []byte {
	return binary.AppendUvarint(out, uint64(max(d, 0)))
}

// decode returns the valid entries of a message. If some entries are invalid, it also returns an error.
// It skips the kinds of entries and reports that only later releases know.
func decode(message []byte, now time.Time) (entries []entry, invalid error) {
	r := wire.Open(message)
	for r.More() {
		if len(entries) == maxReports {
			return nil, fmt.Errorf("message has more than %d entries", maxReports)
		}

		element := r.Element()
		e, isKnown := readEntry(element, now)
		switch {
		case element.Err() != nil:
			invalid = element.Err()
		case isKnown:
			entries = append(entries, e)
		}
	}

	if r.Err() != nil {
		return nil, r.Err()
	}
	return entries, invalid
}

// readEntry reads one entry. isKnown is false if the entry or its report is of an unknown kind.
func readEntry(r *wire.Reader, now time.Time) (e entry, isKnown bool) {
	if r.Uvarint() != entryReport {
		return e, false
	}

	e = entry{backend: readName(r), node: readName(r), report: readReport(r, now)}
	return e, e.report.kind < reportKindCount
}

// readReport reads the fields that appendReport writes after the names.
func readReport(r *wire.Reader, now time.Time) *peerReport {
	out := &peerReport{}
	out.version = r.Uvarint()
	out.kind = reportKind(min(r.Uvarint(), uint64(reportKindCount)))
	flags := r.Uvarint()
	out.firsthand = flags&flagFirsthand != 0
	out.probesAlone = flags&flagProbesAlone != 0
	out.incidentID = r.Uvarint()
	out.attempt = r.Uvarint()

	out.since = now.Add(-readDuration(r, math.MaxInt64))
	out.probeAt = now.Add(readDuration(r, maxOpenMS*time.Millisecond))
	out.expires = now.Add(readDuration(r, reportTTL))

	if out.attempt > maxAttempt {
		r.Fail(fmt.Errorf("report has attempt %d", out.attempt))
	}
	return out
}

// readDuration reads a duration and caps it at limit, because a faulty peer could send anything.
func readDuration(r *wire.Reader, limit time.Duration) time.Duration {
	return time.Duration(min(r.Uvarint(), uint64(limit)))
}

func readName(r *wire.Reader) string {
	name := r.Bytes()
	if len(name) == 0 || len(name) > maxName {
		r.Fail(fmt.Errorf("name must be 1 to %d bytes, got %d", maxName, len(name)))
	}
	return string(name)
}
