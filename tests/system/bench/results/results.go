// Package results carries measurements from the experiments in tests/system/bench to the documents that show them.
//
// An experiment calls [Begin], writes its paragraphs and tables with a [Report], and publishes the report with
// [Run.Publish] or [Run.PublishSections]. It passes the measurements for the benchmarks page to [Record].
package results

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// FileVariable is the environment variable that names the file for [Record]. tests/system/bench/report sets it.
const FileVariable = "BENCH_RESULTS"

// Key identifies a measurement: the scenario, the proxy if there are several, and the metric.
func Key(names ...string) string { return strings.Join(names, " | ") }

// Record appends a measurement to the report, as a JSON object with one key. The values are the rounds or a time
// series; those that are not finite are left out. Record does nothing if the experiment runs on its own.
func Record(tb testing.TB, key string, values ...float64) {
	tb.Helper()
	path := os.Getenv(FileVariable)
	if path == "" {
		return
	}
	var rounded []float64
	for _, v := range values {
		if !math.IsNaN(v) && !math.IsInf(v, 0) {
			rounded = append(rounded, math.Round(v*1e4)/1e4)
		}
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		err = errors.Join(json.NewEncoder(file).Encode(map[string][]float64{key: rounded}), file.Close())
	}
	if err != nil {
		tb.Fatalf("cannot record %s: %v", key, err)
	}
}

// Spread is the median of several values and a range around it.
type Spread struct{ Median, Low, High float64 }

// SpreadOf returns the median and the full range of a metric. There must be at least one measurement.
func SpreadOf[T any](measurements []T, metric func(T) float64) Spread {
	var values []float64
	for _, m := range measurements {
		values = append(values, metric(m))
	}
	slices.Sort(values)
	return Spread{values[len(values)/2], values[0], values[len(values)-1]}
}

// Quartiles returns the median and the interquartile range. There must be at least one value.
func Quartiles(values []float64) Spread {
	sorted := slices.Sorted(slices.Values(values))
	n := len(values)
	return Spread{sorted[n/2], sorted[n/4], sorted[n-1-n/4]}
}

// Format returns the median and, in parentheses, the range. layout formats one value, such as "%.1f".
func (s Spread) Format(layout string) string {
	return fmt.Sprintf(layout+" ("+layout+"–"+layout+")", s.Median, s.Low, s.High)
}

// Number formats a value with three significant digits, or from 100 on as an integer with thousands separators.
func Number(value float64) string {
	if math.IsNaN(value) || math.IsInf(value, 0) {
		return "–"
	}
	if value < 100 {
		return strconv.FormatFloat(value, 'g', 3, 64)
	}
	digits := strconv.FormatFloat(value, 'f', 0, 64)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// Replace replaces the text between the lines <!-- name --> and <!-- /name --> of a document.
func Replace(document, name, text string) (string, error) {
	begin := "<!-- " + name + " -->\n"
	end := "<!-- /" + name + " -->\n"
	before, rest, _ := strings.Cut(document, begin)
	_, after, found := strings.Cut(rest, end)
	if !found {
		return "", fmt.Errorf("the lines %q and %q are missing", begin, end)
	}
	return before + begin + text + end + after, nil
}

// ReplaceInFile returns the text of a file after a [Replace] of each section. It does not change the file.
func ReplaceInFile(path string, sections map[string]string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	document := string(content)
	for name, text := range sections {
		if document, err = Replace(document, name, text); err != nil {
			return "", fmt.Errorf("%s: %w", path, err)
		}
	}
	return document, nil
}
