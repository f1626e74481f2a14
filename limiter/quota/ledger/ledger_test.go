package ledger

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/state"
)

// openFileWith returns a state file with these records.
func openFileWith(t *testing.T, records ...state.Record) *state.File {
	t.Helper()
	file, err := state.Open(state.Options{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })

	if err := file.Write(records...); err != nil {
		t.Fatal(err)
	}
	return file
}

func indexRecord(text string) state.Record {
	return state.Record{Table: "quota", Key: "index", Value: []byte(text)}
}

// Users have stored these records, so they must never be edited. The index also has what a later release may add.
func TestVersion1StaysReadable(t *testing.T) {
	const key = "{name%3Acalls:ann:2027-01}:count"
	file := openFileWith(t,
		indexRecord(`{"version": 1, "id": "ABCDEFGHIJKL", "counting_since": "2027-01-08T12:00:00Z", "later": true,
			"tables": {"quota/2027-01/57b8a851fab6dbace6dce8b351202c70":
				{"limit": "name:calls", "period": "2027-01", "expires_at": "2027-03-04T02:00:00Z"}},
			"open": ["2027-01"], "losses": [{"period": "2026-12", "cause": "later", "at": "2026-12-24T18:00:00Z"}]}`),
		state.Record{Table: "quota/2027-01/57b8a851fab6dbace6dce8b351202c70", Key: key, Value: []byte("3 0 0 5 0 pro")},
	)
	now := time.Date(2027, 1, 9, 0, 0, 0, 0, time.UTC)
	table := Table{LimitID: "name:calls", Period: "2027-01"}

	counts, err := Open(file, now)
	if err != nil {
		t.Fatal(err)
	}

	if got, err := counts.Get(table, key); got != "3 0 0 5 0 pro" || err != nil {
		t.Errorf("got the count %q, %v", got, err)
	}
	if got, want := counts.Tables()[table], time.Date(2027, 3, 4, 2, 0, 0, 0, time.UTC); !got.Equal(want) {
		t.Errorf("the table expires at %v, want %v", got, want)
	}
	if got, want := counts.CountingSince(), now.Add(-12*time.Hour); !got.Equal(want) {
		t.Errorf("counting since %v, want %v", got, want)
	}
	losses := counts.Losses()
	if len(losses) != 2 || losses[0].Warning() == "" || losses[1] != (Loss{Period: "2027-01", Cause: Crash, At: now}) {
		t.Errorf("got the losses %+v, want the stored one and a crash in 2027-01", losses)
	}

	if err := counts.Expire(now.AddDate(0, 3, 0)); err != nil {
		t.Fatal(err)
	}
	if tables, _ := file.Tables("quota/"); len(tables) > 0 || len(counts.Losses()) != 2 {
		t.Errorf("three months later, %v and %v are left, want only the losses", tables, counts.Losses())
	}

	// No history is that long.
	if err := counts.Expire(now.AddDate(3, 2, 0)); err != nil || len(counts.Losses()) > 0 {
		t.Errorf("after 38 months, got the losses %v and %v, want none", counts.Losses(), err)
	}
}

func TestUnreadableIndexIsAnError(t *testing.T) {
	for index, want := range map[string]string{
		`{"version": 2, "tables": []}`: "must have version 1, got 2",
		`{"version": 1, "tab`:          "is damaged",
	} {
		_, err := Open(openFileWith(t, indexRecord(index)), time.Now())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", index, err, want)
		}
	}
}
