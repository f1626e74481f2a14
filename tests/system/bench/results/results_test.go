package results

import (
	"math"
	"testing"
	"time"
)

func TestSpread(t *testing.T) {
	seconds := []time.Duration{3 * time.Second, time.Second, 2 * time.Second}
	if got := SpreadOf(seconds, time.Duration.Seconds).Format("%.0f"); got != "2 (1–3)" {
		t.Errorf("got %q, want 2 (1–3)", got)
	}
}

func TestNumber(t *testing.T) {
	for want, value := range map[string]float64{
		"0":         0,
		"0.123":     0.1234,
		"99.5":      99.46,
		"999":       999,
		"1,000":     999.6,
		"1,234,067": 1_234_067,
		"–":         math.NaN(),
	} {
		if got := Number(value); got != want {
			t.Errorf("%v: got %q, want %q", value, got, want)
		}
	}
}

func TestReplace(t *testing.T) {
	const before, after = "above\n<!-- x -->\n", "<!-- /x -->\nbelow\n"
	if got, err := Replace(before+"old\n"+after, "x", "new\n"); err != nil || got != before+"new\n"+after {
		t.Errorf("got %q, %v", got, err)
	}
	if _, err := Replace(before+"old\n"+after, "y", "new\n"); err == nil {
		t.Error("replaced a section with another name")
	}
}
