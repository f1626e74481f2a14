package accuracy

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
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
		verdict := r.verdict(b.want, value)
		if verdict == invalid {
			observed = strings.TrimSpace(observed + " " + r.problem())
		}
		rows = append(rows, row{
			scenario: r.scenario.name,
			load:     r.scenario.String(),
			duration: r.scenario.duration.String(),
			metric:   b.metric,
			bounds:   b.want.String(),
			observed: observed,
			verdict:  verdict,
		})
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

// verdict judges the value of a metric. A miss on a busy machine is invalid, because it says nothing about the gateway.
func (r *run) verdict(want interval, value float64) string {
	switch {
	case want == unbounded:
		return noBound
	case math.IsNaN(value) || r.problem() != "":
		return invalid
	case want.contains(value):
		return holds
	case r.lateTimers > maxLateTimers:
		return invalid
	default:
		return missed
	}
}

// String returns the column "bounds" of the table.
func (i interval) String() string {
	switch {
	case i == unbounded:
		return ""
	case math.IsInf(i.most, 1):
		return fmt.Sprintf("≥ %g", i.least)
	case math.IsInf(i.least, -1):
		return fmt.Sprintf("≤ %g", i.most)
	case i.least == i.most:
		return fmt.Sprint(i.least)
	default:
		return fmt.Sprintf("%.4g … %.4g", i.least, i.most)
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

// fiveSeconds returns a made-up run with these bounds, for a limit with a rate and a burst of 1,000. It has sent 5,001
// requests, one each millisecond, and all got a 200. The test adds what was observed at the upstream and on the nodes.
// The table calls it "a scenario", and describes its load as 3,000 a second, spread evenly over the nodes.
func fiveSeconds(bounds ...bound) *run {
	r := &run{
		scenario: scenario{name: "a scenario", loads: overload(sharedBucket()), duration: 5 * second, bounds: bounds},
		start:    time.Now(),
		results:  make([]harness.Results, 1),
	}
	for _, at := range (series{count: 5001, gap: time.Millisecond}).times() {
		r.results[0] = append(r.results[0], harness.Result{Sent: r.start.Add(at), Status: 200})
	}
	return r
}

// checkVerdict checks the verdict on the first bound of a run, and that only a missed or invalid one fails the run.
func checkVerdict(t *testing.T, r *run, want string) {
	t.Helper()
	got := r.rows()[0]
	if got.verdict != want {
		t.Errorf("got %v, want %s", got, want)
	}
	if wantFailed := want == missed || want == invalid; got.failed() != wantFailed {
		t.Errorf("%v: failed is %t, want %t", got, got.failed(), wantFailed)
	}
}

// The limit allows 6,000 requests: a burst of 1,000, and 1,000 a second for 5 s.
func TestVerdictComparesAdmissionsWithTheirBounds(t *testing.T) {
	nearLimit := within(.985, 1.001) // 5,910 to 6,006 requests
	tests := []struct {
		name       string
		bounds     interval
		admissions int
		lateTimers float64 // above 0.01, the machine counts as busy
		want       string
	}{
		{name: "exactly the limit", bounds: nearLimit, admissions: 6000, want: holds},
		{name: "one too many", bounds: nearLimit, admissions: 6007, want: missed},
		{name: "one too few", bounds: nearLimit, admissions: 5909, want: missed},
		{name: "without bounds", bounds: unbounded, admissions: 9000, want: noBound},
		{name: "one too many on a busy machine", bounds: nearLimit, admissions: 6007, lateTimers: .02, want: invalid},
		{name: "the limit on a busy machine", bounds: nearLimit, admissions: 6000, lateTimers: .02, want: holds},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			run := fiveSeconds(admitted(test.bounds))
			// Only the number of admissions matters, as long as they end within the 5 s.
			run.admitted = series{count: test.admissions, gap: time.Millisecond / 2}.times()
			run.lateTimers = test.lateTimers

			checkVerdict(t, run, test.want)
		})
	}
}

// A metric returns NaN if the run could not measure it. That is no miss, although NaN is outside of the bounds.
func TestMetricThatCannotBeMeasuredIsInvalid(t *testing.T) {
	run := fiveSeconds(bound{
		metric:  "x",
		want:    exactly(0),
		measure: func(*run) (float64, string) { return math.NaN(), "" },
	})

	checkVerdict(t, run, invalid)
}

func TestOneServerErrorIsAMiss(t *testing.T) {
	run := fiveSeconds(serverErrors())
	run.results[0][7].Status = 503 // any one of the 5,001

	checkVerdict(t, run, missed)
}

// With a rate and a burst of 1,000, a window may have 1,000 admissions, and one more for each of its milliseconds.
func TestNoWindowMayExceedBurstAndRate(t *testing.T) {
	tests := []struct {
		name     string
		answered []time.Duration // when each request got its 200
		took     time.Duration   // how long before that it was sent
		want     string
	}{
		{
			name:     "the burst at once",
			answered: series{count: 1000}.times(),
			want:     holds,
		},
		{
			name:     "one more than the burst",
			answered: series{count: 1001}.times(),
			want:     missed,
		},
		{
			name: "a pause does not enlarge the burst",
			answered: append(
				series{count: 3000, gap: time.Millisecond}.times(),
				series{count: 1002, from: 4 * second}.times()..., // a second after the last one, and 2 too many
			),
			want: missed,
		},
		{
			name:     "requests that take 10 ms may be 10 more",
			answered: series{count: 1010, from: second}.times(),
			took:     10 * time.Millisecond,
			want:     holds,
		},
		{
			name:     "requests that take 10 ms may not be 11 more",
			answered: series{count: 1011, from: second}.times(),
			took:     10 * time.Millisecond,
			want:     missed,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			run := fiveSeconds(anyWindow(atMost(1))) // the excess over the rate may be one burst
			run.results[0] = nil                     // the case's requests replace the 5,001
			for _, at := range test.answered {
				sent := run.start.Add(at - test.took)
				run.results[0] = append(run.results[0], harness.Result{Sent: sent, Took: test.took, Status: 200})
			}

			checkVerdict(t, run, test.want)
		})
	}
}

// A run proves nothing if its load did not reach the gateways. Of its 5,001 requests, 2 % (100) may be sent late, and
// 1 % (50) may get no valid response.
func TestRunIsInvalidWithoutItsLoad(t *testing.T) {
	sendLate := func(r *harness.Result) { r.Late = time.Second } // more than maxLate, which is 200 ms
	loseResponse := func(r *harness.Result) { r.Status = 0 }
	missRoute := func(r *harness.Result) { r.Status = 404 }
	tests := []struct {
		name     string
		change   func(*harness.Result)
		requests int
		want     string
	}{
		{name: "a few are late", change: sendLate, requests: 100, want: holds},
		{name: "too many are late", change: sendLate, requests: 101, want: invalid},
		{name: "a few have no response", change: loseResponse, requests: 50, want: holds},
		{name: "too many have no response", change: loseResponse, requests: 51, want: invalid},
		{name: "too many get a 404", change: missRoute, requests: 51, want: invalid},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			run := fiveSeconds(serverErrors()) // a bound that holds in every case, as there is no 5xx
			for i := range test.requests {
				test.change(&run.results[0][i])
			}

			checkVerdict(t, run, test.want)
		})
	}
}

// Only 0.1 % of the limit checks may be slow, but the machine can be to blame: twice the share of its timers that were
// late is subtracted. Here 5 of 1,000 checks on two nodes are slow, which is 0.5 %. A check is slow if it takes more
// than 0.052 s: the Redis timeout of 50 ms, and 2 ms for the scheduler.
func TestLateTimersExcuseSlowChecks(t *testing.T) {
	fastNode := harness.ParseMetrics(`gateway_limiter_check_duration_seconds_bucket{le="0.052"} 600
gateway_limiter_check_duration_seconds_count{} 600
`)
	slowNode := harness.ParseMetrics(`gateway_limiter_check_duration_seconds_bucket{le="0.052"} 395
gateway_limiter_check_duration_seconds_count{} 400
`)

	f := func(name string, lateTimers float64, want string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			run := fiveSeconds(slowChecks(begin, end))
			run.lateTimers = lateTimers
			run.moments = map[string]moment{
				begin: {nodes: []harness.Samples{nil, nil}}, // no checks yet
				end:   {nodes: []harness.Samples{fastNode, slowNode}},
			}

			checkVerdict(t, run, want)
		})
	}
	f("no timer is late", 0, missed)
	f("late timers explain all slow checks", .0025, holds)         // 0.5 % - 2 · 0.25 % = 0
	f("above 1 %, the machine is too busy to judge", .02, invalid) // maxLateTimers; nothing is subtracted then
}

// The return of Redis can only be judged if every node took part in it, so each node's counter of switches to Redis
// must have grown between the return and the end of the run.
func TestExcessWhenUpNeedsEveryNode(t *testing.T) {
	momentWith := func(switches []int) (m moment) {
		for _, count := range switches {
			page := fmt.Sprintf(`gateway_limiter_mode_switches_total{to="redis"} %d`, count)
			m.nodes = append(m.nodes, harness.ParseMetrics(page))
		}
		return m
	}
	tests := []struct {
		name            string
		atReturn, atEnd []int // the counter of each node
		want            string
	}{
		{name: "every node returns", atReturn: []int{0, 1, 0}, atEnd: []int{1, 2, 3}, want: holds},
		{name: "the second node does not", atReturn: []int{0, 1, 0}, atEnd: []int{3, 1, 1}, want: invalid},
		// A limiter that is measured for comparison has no gateways, so none can be missing.
		{name: "another design has no nodes", want: holds},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			run := fiveSeconds(excessWhenUp(atMost(.4))) // nothing is admitted, so the excess is 0 and within any bound
			run.moments = map[string]moment{redisUp: momentWith(test.atReturn), end: momentWith(test.atEnd)}

			checkVerdict(t, run, test.want)
		})
	}
}

func TestTableHasConditionsSummaryAndARowForEachMetric(t *testing.T) {
	run := fiveSeconds(admitted(within(.985, 1.001)), serverErrors())
	// Exactly what the limit allows: a burst of 1,000, and 1,000 a second for 5 s.
	run.admitted = series{count: 6000, gap: time.Millisecond / 2}.times()
	report := table{conditions: "`make bench-accuracy`\n", rows: run.rows()}

	text := report.String()

	for _, want := range []string{
		"`make bench-accuracy`",
		"2 checks hold, 0 missed, 0 invalid.",
		"| a scenario | R=1000 B=1000, 3000/s even | 5s | admitted / (B + R·T) | 0.985 … 1.001 | 1.0000 | holds |",
		"|  |  |  | 5xx | 0 | 0 | holds |", // only the first row describes the scenario
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the table lacks %q:\n%s", want, text)
		}
	}
}
