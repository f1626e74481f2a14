package results

import (
	"math"
	"testing"
	"time"
)

func TestSpreadShowsMedianAndRange(t *testing.T) {
	seconds := []time.Duration{3 * time.Second, time.Second, 2 * time.Second}
	if got := SpreadOf(seconds, time.Duration.Seconds).Format("%.0f"); got != "2 (1–3)" {
		t.Errorf("got %q, want 2 (1–3)", got)
	}
}

// Below 100, a number has three significant digits. From 100 on, it is whole and has thousands separators.
func TestNumberIsRoundedAndGroupedForTables(t *testing.T) {
	f := func(value float64, want string) {
		t.Helper()
		if got := Number(value); got != want {
			t.Errorf("Number(%v) = %q, want %q", value, got, want)
		}
	}
	f(0, "0")
	f(0.1234, "0.123")
	f(99.46, "99.5")
	f(999, "999")
	f(999.6, "1,000")
	f(1_234_067, "1,234,067")
	f(math.NaN(), "–") // no value
}

func TestReplaceChangesOnlyTheNamedSection(t *testing.T) {
	const page = "above\n<!-- x -->\nold\n<!-- /x -->\nbelow\n"
	const want = "above\n<!-- x -->\nnew\n<!-- /x -->\nbelow\n"

	if got, err := Replace(page, "x", "new\n"); err != nil || got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	if _, err := Replace(page, "y", "new\n"); err == nil {
		t.Error("got no error for a section that the page does not have")
	}
}
