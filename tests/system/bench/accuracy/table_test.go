package accuracy

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// row is one metric in the table.
type row struct{ scenario, load, duration, metric, bounds, observed, verdict string }

const (
	holds   = "holds"
	missed  = "MISSED"
	invalid = "INVALID" // the machine was too busy for this metric
	noBound = "–"
)

func (r row) failed() bool { return r.verdict == missed || r.verdict == invalid }

func (r row) String() string {
	return fmt.Sprintf("%-7s %s: %s: %s, bounds %s", r.verdict, r.scenario, r.metric, r.observed, r.bounds)
}

// rows compares the metrics of a run with their bounds.
func (r *run) rows() []row {
	var rows []row
	for _, b := range r.scenario.bounds {
		value, observed := b.measure(r)
		verdict := r.verdict(b, value)
		if verdict == invalid {
			observed = strings.TrimSpace(observed + " " + r.problem())
		}
		rows = append(rows, row{r.scenario.name, r.scenario.String(), r.scenario.duration.String(), b.metric, b.String(), observed, verdict})
	}
	return rows
}

// report passes the run to the benchmark report, where it replaces an earlier attempt.
func (r *run) report(tb testing.TB) {
	record := func(metric string, values ...float64) {
		results.Record(tb, results.Key(r.scenario.name, metric), values...)
	}
	for _, b := range r.scenario.bounds {
		value, _ := b.measure(r)
		record(b.metric, value)
	}
	for name, m := range r.moments {
		record(name+", s", m.at.Seconds())
	}
	var perSecond []float64
	for at := second; at <= r.scenario.duration; at += second {
		perSecond = append(perSecond, float64(len(between(r.admitted, at-second, at))))
	}
	record("admitted per second", perSecond...)
	record("limit", r.rate())
	record("burst", float64(r.limit().burst))
	record("sent", float64(r.scenario.loads[0].rate))
}

func (r *run) verdict(b bound, value float64) string {
	switch {
	case math.IsInf(b.least, -1) && math.IsInf(b.most, 1):
		return noBound
	case math.IsNaN(value) || r.problem() != "":
		return invalid
	case value >= b.least && value <= b.most:
		return holds
	case r.lateTimers > maxLateTimers:
		return invalid
	default:
		return missed
	}
}

func (b bound) String() string {
	switch {
	case math.IsInf(b.least, -1) && math.IsInf(b.most, 1):
		return ""
	case math.IsInf(b.most, 1):
		return fmt.Sprintf("≥ %g", b.least)
	case math.IsInf(b.least, -1):
		return fmt.Sprintf("≤ %g", b.most)
	case b.least == b.most:
		return fmt.Sprint(b.least)
	default:
		return fmt.Sprintf("%.4g … %.4g", b.least, b.most)
	}
}

// String describes the load.
func (s scenario) String() string {
	l := s.loads[0]
	text := fmt.Sprintf("R=%d B=%d, %d/s", l.limit.rate, l.limit.burst, l.rate)
	if l.skewed {
		text += " 80/15/5"
	} else {
		text += " even"
	}
	if l.limit.strict {
		text += ", strict"
	}
	for _, other := range s.loads[1:] {
		text += fmt.Sprintf(" + %d/s of %d clients", other.rate, other.clients)
	}
	return text
}

// table is the results file.
type table struct {
	conditions string
	rows       []row
}

func (t *table) String() string {
	count := map[string]int{}
	for _, r := range t.rows {
		count[r.verdict]++
	}

	var report results.Report
	report.AddParagraph("# Accuracy")
	report.AddParagraph("%sNodes, Redis, upstream and load share the cores.", t.conditions)
	report.AddParagraph("Three nodes and one Redis. Admissions are counted at the upstream. " +
		"R is the rate in tokens per second, B the burst, T the duration of the load. " +
		"A metric marked – has no bounds. A result outside its bounds is INVALID if the machine was too busy, " +
		"so that more than 1 %% of its timers were late: run it again on a quiet one.")
	report.AddParagraph("%d checks hold, %d missed, %d invalid.", count[holds], count[missed], count[invalid])

	report.BeginTable("scenario", "load", "T", "metric", "bounds", "observed", "verdict")
	for i, r := range t.rows {
		// Only the first row of a scenario describes it.
		if i > 0 && t.rows[i-1].scenario == r.scenario {
			report.AddRow("", "", "", r.metric, r.bounds, r.observed, r.verdict)
		} else {
			report.AddRow(r.scenario, r.load, r.duration, r.metric, r.bounds, r.observed, r.verdict)
		}
	}
	return report.String()
}

// fiveSeconds is a run of 5 s in which these requests were admitted, of 1,000 sent per second.
func fiveSeconds(admitted []time.Duration, bounds ...bound) *run {
	r := &run{
		scenario: scenario{name: "a scenario", loads: overload(sharedBucket()), duration: 5 * second, bounds: bounds},
		start:    time.Now(),
		results:  make([]harness.Results, 1),
		admitted: admitted,
	}
	for _, at := range every(0, time.Millisecond, 5001) {
		r.results[0] = append(r.results[0], harness.Result{Sent: r.start.Add(at), Status: 200})
	}
	return r
}

func TestVerdicts(t *testing.T) {
	f := func(want string, r *run) {
		t.Helper()
		t.Run(testutil.CaseName(len(r.admitted), want), func(t *testing.T) {
			if got := r.rows()[0]; got.verdict != want || got.failed() != (want == missed || want == invalid) {
				t.Errorf("got %v, want %s", got, want)
			}
		})
	}
	admissions := func(n int) []time.Duration { return every(0, time.Millisecond/2, n) }
	f(holds, fiveSeconds(admissions(6000), admitted(1, .985, 1.001)))
	f(missed, fiveSeconds(admissions(6007), admitted(1, .985, 1.001)))
	f(missed, fiveSeconds(admissions(5909), admitted(1, .985, 1.001)))
	f(noBound, fiveSeconds(admissions(9000), shown(admitted(1, 0, 0))))
	f(invalid, fiveSeconds(nil, bound{metric: "x", measure: func(*run) (float64, string) { return math.NaN(), "" }}))

	answered := func(times []time.Duration, took time.Duration) *run {
		r := fiveSeconds(times, anyWindow(1))
		r.results[0] = nil
		for _, at := range times {
			r.results[0] = append(r.results[0], harness.Result{Sent: r.start.Add(at - took), Took: took, Status: 200})
		}
		return r
	}
	f(holds, answered(every(0, 0, 1000), 0))
	f(missed, answered(every(0, 0, 1001), 0))
	f(missed, answered(append(every(0, time.Millisecond, 3000), every(4*time.Second, 0, 1002)...), 0))
	f(holds, answered(every(second, 0, 1010), 10*time.Millisecond))
	f(missed, answered(every(second, 0, 1011), 10*time.Millisecond))

	busy := fiveSeconds(admissions(6007), admitted(1, .985, 1.001))
	busy.lateTimers = .02
	f(invalid, busy)
	busy.admitted = admissions(6000)
	f(holds, busy)

	failed := fiveSeconds(nil, serverErrors())
	failed.results[0][7].Status = 503
	f(missed, failed)
}

func TestRunIsInvalidWithoutItsLoad(t *testing.T) {
	f := func(want string, requests int, change func(*harness.Result)) {
		t.Helper()
		t.Run(testutil.CaseName(requests, want), func(t *testing.T) {
			r := fiveSeconds(nil, serverErrors())
			for i := range requests {
				change(&r.results[0][i])
			}
			if got := r.rows()[0]; got.verdict != want {
				t.Errorf("%d changed requests: got %v, want %s", requests, got, want)
			}
		})
	}
	late := func(r *harness.Result) { r.Late = time.Second }
	f(holds, 100, late)
	f(invalid, 101, late)
	lost := func(r *harness.Result) { r.Status = 0 }
	f(holds, 50, lost)
	f(invalid, 51, lost)
	f(invalid, 51, func(r *harness.Result) { r.Status = 404 })
}

func TestSlowChecksNeedTimersOnTime(t *testing.T) {
	histogram := func(all, inTime int) harness.Samples {
		const name = "gateway_limiter_check_duration_seconds"
		return harness.ParseMetrics(fmt.Sprintf("%s_bucket{le=\"0.052\"} %d\n%s_count{} %d\n", name, inTime, name, all))
	}
	f := func(want string, late float64) {
		t.Helper()
		t.Run(want, func(t *testing.T) {
			r := fiveSeconds(nil, slowChecks(begin, end))
			r.lateTimers = late
			r.moments = map[string]moment{
				begin: {nodes: []harness.Samples{nil, nil}},
				end:   {nodes: []harness.Samples{histogram(600, 600), histogram(400, 395)}},
			}
			if got := r.rows()[0]; got.verdict != want {
				t.Errorf("got %v, want %s", got, want)
			}
		})
	}
	f(missed, 0)
	f(holds, .0025)
	f(invalid, .02)
}

// The return of Redis can only be judged if every node took part in it.
func TestExcessWhenUpNeedsEveryNode(t *testing.T) {
	switches := func(counts ...int) (m moment) {
		for _, n := range counts {
			m.nodes = append(m.nodes, harness.ParseMetrics(fmt.Sprintf(`gateway_limiter_mode_switches_total{to="redis"} %d`, n)))
		}
		return m
	}
	f := func(want string, up, last moment) {
		t.Helper()
		t.Run(testutil.CaseName(len(up.nodes), "nodes", want), func(t *testing.T) {
			r := fiveSeconds(nil, excessWhenUp(.4))
			r.moments = map[string]moment{redisUp: up, end: last}
			if got := r.rows()[0]; got.verdict != want {
				t.Errorf("got %v, want %s", got, want)
			}
		})
	}
	f(holds, switches(0, 1, 0), switches(1, 2, 3))
	f(invalid, switches(0, 1, 0), switches(3, 1, 1))
	f(holds, moment{}, moment{}) // another design
}

func TestTable(t *testing.T) {
	r := fiveSeconds(every(0, time.Millisecond/2, 6000), admitted(1, .985, 1.001), serverErrors())
	text := (&table{conditions: "`make bench-accuracy`\n", rows: r.rows()}).String()
	for _, want := range []string{
		"`make bench-accuracy`", "2 checks hold, 0 missed, 0 invalid.",
		"| a scenario | R=1000 B=1000, 3000/s even | 5s | admitted / (B + R·T) | 0.985 … 1.001 | 1.0000 | holds |",
		"|  |  |  | 5xx | 0 | 0 | holds |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the table lacks %q:\n%s", want, text)
		}
	}
}
