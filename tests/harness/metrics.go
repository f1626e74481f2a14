package harness

import (
	"strconv"
	"strings"
)

// Samples are the lines of a metrics page.
type Samples []sample

type sample struct {
	name, labels string
	value        float64
}

// ParseMetrics reads Prometheus' text format; lines it does not understand are
// left out.
func ParseMetrics(text string) Samples {
	var all Samples
	for line := range strings.Lines(text) {
		series, number, found := strings.Cut(strings.TrimSpace(line), "} ")
		if !found {
			series, number, found = strings.Cut(strings.TrimSpace(line), " ")
		}
		value, err := strconv.ParseFloat(number, 64)
		if !found || err != nil || strings.HasPrefix(series, "#") {
			continue
		}

		name, labels, _ := strings.Cut(series, "{")
		all = append(all, sample{name: name, labels: labels, value: value})
	}
	return all
}

// Sum adds up the series of a name that have all the labels, each written as
// name="value".
func (s Samples) Sum(name string, labels ...string) float64 {
	var sum float64
	for _, one := range s {
		if one.name == name && hasAll(one.labels, labels) {
			sum += one.value
		}
	}
	return sum
}

// SumBy adds up the series of a name for each value of a label.
func (s Samples) SumBy(name, label string) map[string]float64 {
	sums := map[string]float64{}
	for _, one := range s {
		if _, rest, found := strings.Cut(","+one.labels, ","+label+`="`); found && one.name == name {
			value, _, _ := strings.Cut(rest, `"`)
			sums[value] += one.value
		}
	}
	return sums
}

// LateChecks returns how many rate limit checks were decided without Redis, and how many calls got no reply in time. If
// there are any, the machine was too busy for exact numbers.
func (s Samples) LateChecks() float64 {
	return s.Sum("gateway_limiter_decisions_total", `source="local"`) + s.FailedCalls()
}

// FailedCalls returns how many Redis calls failed.
func (s Samples) FailedCalls() float64 {
	const calls = "gateway_limiter_redis_calls_total"
	return s.Sum(calls, `outcome="timeout"`) + s.Sum(calls, `outcome="error"`)
}

// Has reports whether there is a series of that name.
func (s Samples) Has(name string) bool {
	for _, one := range s {
		if one.name == name {
			return true
		}
	}
	return false
}

// Above returns how many observations of a histogram lie above the bucket bound
// le, and how many there are. le must be one of its bounds.
func (s Samples) Above(histogram, le string) (above, all float64) {
	all = s.Sum(histogram + "_count")
	return all - s.Sum(histogram+"_bucket", `le="`+le+`"`), all
}

func hasAll(text string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}
