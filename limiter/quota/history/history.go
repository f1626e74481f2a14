// Package history defines the rows into which a quota divides a caller's usage: one for each day, route and split. The
// split is a request value, such as the model.
//
// Clients choose some splits, so a day has room for [MaxSplitRows] rows with one. Further splits share the row [Other]
// of their route. A row stays even if its usage is refunded, so a refund always finds the row of its charge.
package history

import (
	"strconv"
	"strings"
	"time"
)

const (
	// MaxSplitRows bounds the rows with a split of one caller and day. It is max_split_rows in history.lua.
	MaxSplitRows = 200
	// Other is the split that replaces all further ones. It is stored.
	Other = "(other)"

	secondsPerDay = 24 * 60 * 60
)

// Day is a date in the time zone of a quota, as the number of days since 1970-01-01. The zero value means no day.
type Day int

// ParseDay parses a date such as 2026-12-17. An earlier date than 1970-01-02 gives that day.
func ParseDay(text string) (Day, error) {
	midnight, err := time.Parse(time.DateOnly, text)
	return max(DayOf(midnight), 1), err
}

// DayOf returns the date that a time has in its own location.
func DayOf(t time.Time) Day {
	_, offset := t.Zone()
	return Day((t.Unix() + int64(offset)) / secondsPerDay)
}

// Noon returns the middle of the day in a location. Daylight saving time can skip its start.
func (d Day) Noon(location *time.Location) time.Time {
	return time.Date(1970, time.January, 1+int(d), 12, 0, 0, 0, location)
}

// String returns the date as in 2026-12-17, or "" for no day.
func (d Day) String() string {
	if d == 0 {
		return ""
	}
	return d.Noon(time.UTC).Format(time.DateOnly)
}

// RowID names a row, also where it is stored: the [Day] in decimal, the route and the split, separated by tabs. The
// empty ID stands for usage that has no row.
type RowID string

// NewRowID returns the ID of a row. The route and the split must not contain control characters, and can be empty.
func NewRowID(day Day, route, split string) RowID {
	var digits [20]byte
	return RowID(string(strconv.AppendInt(digits[:0], int64(day), 10)) + "\t" + route + "\t" + split)
}

// Parts returns the arguments of [NewRowID]. The day is 0 if the text is no ID of a row.
func (id RowID) Parts() (day Day, route, split string) {
	dayText, rest, _ := strings.Cut(string(id), "\t")
	route, split, isRow := strings.Cut(rest, "\t")
	number, err := strconv.Atoi(dayText)
	if !isRow || err != nil {
		return 0, "", ""
	}
	return Day(number), route, split
}

// IsSplitOn reports whether the row counts toward the [MaxSplitRows] of a day.
func (id RowID) IsSplitOn(day Day) bool {
	ownDay, _, split := id.Parts()
	return ownDay == day && split != "" && split != Other
}

// Overflow returns the row that takes the usage if this one is new, and its day is full.
func (id RowID) Overflow() RowID {
	day, route, split := id.Parts()
	if split == "" {
		return id
	}
	return NewRowID(day, route, Other)
}

// Rows are tokens by row.
type Rows map[RowID]int

// Add adds tokens to a row, or to its [RowID.Overflow], as add_to_row in history.lua does.
func (r Rows) Add(id RowID, tokens int) {
	if _, exists := r[id]; !exists && len(r) >= MaxSplitRows {
		day, _, _ := id.Parts()

		splitRows := 0
		for other := range r {
			if other.IsSplitOn(day) {
				splitRows++
			}
		}
		if splitRows >= MaxSplitRows {
			id = id.Overflow()
		}
	}
	r[id] += tokens
}
