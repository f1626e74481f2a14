package history

import (
	"strconv"
	"testing"
	"time"
)

func TestDayIsTheLocalDate(t *testing.T) {
	f := func(timestamp, want string) {
		t.Helper()
		at, _ := time.Parse(time.RFC3339, timestamp)
		parsed, err := ParseDay(want)
		if got := DayOf(at); got.String() != want || got != parsed || err != nil {
			t.Errorf("%s is on %q (%d), want %s (%d, %v)", timestamp, got, got, want, parsed, err)
		}
	}

	f("2027-01-15T00:00:00+14:00", "2027-01-15")
	f("2027-01-15T23:59:59-12:00", "2027-01-15")
	f("2028-02-29T12:00:00Z", "2028-02-29")
}

// These IDs are stored.
func TestRowID(t *testing.T) {
	id := NewRowID(20833, "/a b/*", "gpt-4o mini")
	if want := RowID("20833\t/a b/*\tgpt-4o mini"); id != want {
		t.Errorf("got %q, want %q", id, want)
	}
	if day, route, split := id.Parts(); day.String() != "2027-01-15" || route != "/a b/*" || split != "gpt-4o mini" {
		t.Errorf("got the parts %s, %q and %q", day, route, split)
	}

	for _, otherField := range []RowID{"total", "20833", ""} {
		if day, _, _ := otherField.Parts(); day != 0 {
			t.Errorf("%q has the day %d, want none", otherField, day)
		}
	}
}

func TestFullDayStillTakesItsKnownRows(t *testing.T) {
	rows := Rows{}
	for i := range MaxSplitRows + 3 {
		rows.Add(NewRowID(1, "chat", strconv.Itoa(i)), 1)
	}
	rows.Add("1\tchat\t0", 10)
	rows.Add("1\tsearch\t", 20)
	rows.Add("2\tchat\tnew", 30)

	for id, want := range (Rows{"1\tchat\t(other)": 3, "1\tchat\t0": 11, "1\tsearch\t": 20, "2\tchat\tnew": 30}) {
		if rows[id] != want {
			t.Errorf("%q has %d tokens, want %d", id, rows[id], want)
		}
	}
}
