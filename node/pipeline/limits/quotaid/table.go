package quotaid

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"
)

// retention is how long a table remembers a removed quota, plus its history_days. It outlasts the counts.
// The counts of a lifetime quota never expire, so a table remembers such a quota forever.
const retention = 100 * 24 * time.Hour

// Table has the quotas of the latest configuration, and the removed ones whose counts can still exist. The zero value
// is empty. No method modifies a table.
type Table struct {
	// Revision grows with each configuration that changes a quota.
	Revision int     `json:"revision"`
	Quotas   []Quota `json:"quotas"`
}

// Decode is the inverse of [Table.Encode]. No data is an empty table.
func Decode(data []byte) (Table, error) {
	var t Table
	if len(data) == 0 {
		return t, nil
	}

	if err := json.Unmarshal(data, &t); err != nil {
		return Table{}, fmt.Errorf("cannot decode the IDs of quotas: %w", err)
	}
	t.Quotas = slices.DeleteFunc(t.Quotas, func(q Quota) bool { return q.ID == "" })
	return t, nil
}

// Encode returns the stored form. Equal tables have equal encodings.
func (t Table) Encode() []byte {
	data, _ := json.Marshal(t) // all fields can be encoded
	return data
}

// Assign returns the quotas of a configuration with their IDs. running are the quotas that this node has used so far,
// which differ from the table's latest ones while the nodes have different files. It refuses an edit that leaves
// unclear which count goes on, with a check.FieldError.
func (t Table) Assign(running, next []Quota, now time.Time) ([]Quota, error) {
	quotas, ties := t.assign(running, next, now)
	for _, tie := range ties {
		if !tie.isInferred() {
			return nil, tie.refusal()
		}
	}
	return quotas, nil
}

// Resolve is [Table.Assign] for a node that has no other configuration to keep. Instead of refusing an edit, it makes
// the choice that all nodes make, and describes it in a warning.
func (t Table) Resolve(running, next []Quota, now time.Time) (_ []Quota, warnings []string) {
	quotas, ties := t.assign(running, next, now)
	for _, tie := range ties {
		warnings = append(warnings, tie.warning())
	}
	return quotas, warnings
}

func (t Table) assign(running, next []Quota, now time.Time) ([]Quota, []tie) {
	next = slices.Clone(next)
	previous := t.Previous(running)
	added := t.assignKnown(previous, next)

	isTaken := map[string]bool{}
	for _, q := range next {
		isTaken[q.ID] = true
	}

	var removed []*Quota
	for i := range previous {
		if !isTaken[previous[i].ID] {
			isTaken[previous[i].ID] = true
			removed = append(removed, &previous[i])
		}
	}
	ties := inherit(removed, added)

	for i := range next {
		q := &next[i]
		if q.AssignedAt.IsZero() {
			q.AssignedAt = now.UTC()
		}
		if q.ID == "" {
			q.ID = t.unusedID(q, next)
		}
	}
	return next, ties
}

// Previous returns the quotas that the next configuration replaces: the table's latest ones, and those of running that
// have other counts.
func (t Table) Previous(running []Quota) (previous []Quota) {
	isListed := map[key]bool{}
	for _, q := range slices.Concat(t.Quotas, running) {
		if q.RemovedAt.IsZero() && !isListed[q.countKey()] {
			isListed[q.countKey()] = true
			previous = append(previous, q)
		}
	}
	return previous
}

// assignKnown gives the quotas that the table knows their IDs, and returns the others.
func (t Table) assignKnown(previous, next []Quota) (unknown []*Quota) {
	entries := byEntryKey(slices.Concat(previous, t.Quotas))
	wasInUse := byEntryKey(previous)
	isTaken := map[string]bool{}

	assign := func(q *Quota) {
		entry, isKnown := entries[q.entryKey()]
		switch {
		case !isKnown:
			unknown = append(unknown, q)
		case isTaken[entry.ID]:
			q.Generation = entry.Generation + 1
			unknown = append(unknown, q)
		default:
			isTaken[entry.ID] = true
			q.Assignment = entry.Assignment
			q.continueCount(&entry)
		}
	}

	// If /a has become /b, and /a is then added again, both have had the same ID. It stays with /b.
	var returning []*Quota
	for i := range next {
		if _, isInUse := wasInUse[next[i].entryKey()]; isInUse {
			assign(&next[i])
		} else {
			returning = append(returning, &next[i])
		}
	}
	for _, q := range returning {
		assign(q)
	}
	return unknown
}

// unusedID returns the ID for a new quota. others are the quotas of its configuration.
func (t Table) unusedID(q *Quota, others []Quota) string {
	id := q.DefaultID
	hasID := func(other Quota) bool { return other.ID == id }
	hasInheritedID := func(other Quota) bool { return other.ID == id && other.DefaultID != q.DefaultID }

	for number := 2; slices.ContainsFunc(others, hasID) || slices.ContainsFunc(t.Quotas, hasInheritedID); number++ {
		id = fmt.Sprintf("%s~%d", q.DefaultID, number)
	}
	return id
}

// With returns the table after a configuration was loaded. quotas is a result of [Table.Assign].
func (t Table) With(quotas []Quota, now time.Time) Table {
	entries := byEntryKey(t.Quotas)
	for key, q := range entries {
		if q.RemovedAt.IsZero() {
			q.RemovedAt = now.UTC()
			entries[key] = q
		}
	}
	maps.Copy(entries, byEntryKey(quotas))

	next := newTable(t.Revision, entries, now)
	if !bytes.Equal(next.Encode(), t.Encode()) {
		next.Revision++
	}
	return next
}

// Merge returns what two tables know together. Their order does not matter.
func (t Table) Merge(other Table, now time.Time) Table {
	older, newer := t, other
	if cmp.Or(cmp.Compare(t.Revision, other.Revision), bytes.Compare(t.Encode(), other.Encode())) > 0 {
		older, newer = other, t
	}

	entries := byEntryKey(newer.Quotas)
	for _, q := range older.Quotas {
		entry, isKnown := entries[q.entryKey()]
		switch {
		case !isKnown:
			entries[q.entryKey()] = q // if it is not removed, the next edit can still continue its count
		case q.outranks(entry.Assignment):
			entry.Assignment = q.Assignment
			entry.continueCount(&q)
			entries[q.entryKey()] = entry
		}
	}
	return newTable(newer.Revision, entries, now)
}

// outranks reports whether an assignment wins against another one for the same default ID. The earlier one wins,
// because the later one was made in ignorance of it, for example by a new node while Redis was empty.
func (a Assignment) outranks(other Assignment) bool {
	return cmp.Or(
		cmp.Compare(other.Generation, a.Generation),
		a.AssignedAt.Compare(other.AssignedAt),
		cmp.Compare(a.ID, other.ID),
	) < 0
}

// newTable returns a table with the entries that have not expired, in a fixed order.
func newTable(revision int, entries map[key]Quota, now time.Time) Table {
	quotas := slices.SortedFunc(maps.Values(entries), func(a, b Quota) int {
		return cmp.Or(cmp.Compare(a.DefaultID, b.DefaultID), cmp.Compare(a.Per, b.Per))
	})

	hasExpired := func(q Quota) bool {
		historyEnd := q.RemovedAt.AddDate(0, 0, q.HistoryDays)
		return !q.RemovedAt.IsZero() && !q.isLifetime() && now.Sub(historyEnd) > retention
	}
	return Table{Revision: revision, Quotas: slices.DeleteFunc(quotas, hasExpired)}
}

func byEntryKey(quotas []Quota) map[key]Quota {
	entries := map[key]Quota{}
	for _, q := range quotas {
		entries[q.entryKey()] = q
	}
	return entries
}
