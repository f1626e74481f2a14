//go:build linux

package benchenv

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Spread is the median of several values and their range.
type Spread struct{ Median, Low, High float64 }

// SpreadOf returns the spread of a figure over several measurements, of which there is at least one.
func SpreadOf[T any](measurements []T, figure func(T) float64) Spread {
	var values []float64
	for _, m := range measurements {
		values = append(values, figure(m))
	}
	slices.Sort(values)
	return Spread{values[len(values)/2], values[0], values[len(values)-1]}
}

// Quartiles returns the median and the range of the middle half. There is at least one value.
func Quartiles(values []float64) Spread {
	sorted, n := slices.Sorted(slices.Values(values)), len(values)
	return Spread{sorted[n/2], sorted[n/4], sorted[n-1-n/4]}
}

// Format writes the median and, in brackets, the range. layout is that of one value, such as "%.1f".
func (s Spread) Format(layout string) string {
	return fmt.Sprintf(layout+" ("+layout+"–"+layout+")", s.Median, s.Low, s.High)
}

// Milliseconds returns a duration as a number.
func Milliseconds(d time.Duration) float64 { return 1000 * d.Seconds() }

// Conditions says what was measured, when and on which machine.
func Conditions(command string) string {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // without it the model is empty
	_, rest, _ := strings.Cut(string(cpuinfo), "model name\t: ")
	model, _, _ := strings.Cut(rest, "\n")
	machine := harness.Inspect()
	return fmt.Sprintf("Commit %s, %s, `%s`. Machine: %s cores (%s), one of them for what is measured; %s.\n",
		machine.Commit, time.Now().UTC().Format("2006-01-02 15:04 UTC"), command, machine.Cores, model, machine.Go)
}

// WriteTable replaces the part of a document that a command writes. Two comments mark it.
func WriteTable(tb testing.TB, path, command, text string) {
	tb.Helper()
	document, err := os.ReadFile(path)
	if err != nil {
		tb.Fatal(err)
	}
	replaced, err := replaceTable(string(document), command, text)
	if err != nil {
		tb.Fatalf("cannot write the table to %s: %v", path, err)
	}
	if err := os.WriteFile(path, []byte(replaced), 0o644); err != nil {
		tb.Fatal(err)
	}
}

func replaceTable(document, command, text string) (string, error) {
	begin, end := "<!-- "+command+" writes from here -->\n", "<!-- to here -->\n"
	before, rest, found := strings.Cut(document, begin)
	_, after, ended := strings.Cut(rest, end)
	if !found || !ended {
		return "", fmt.Errorf("lines %q and %q are missing", begin, end)
	}
	return before + begin + text + end + after, nil
}
