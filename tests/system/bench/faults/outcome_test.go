package faults

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// request is one request of the load and what became of it.
type request struct {
	id, method, user string // user is empty on the route without a limit
	harness.Result
	wrongResponse bool // the response belongs to another request
	arrivals      int  // at the upstreams
}

func (r request) failed() bool { return r.Status/100 != 2 && r.Status != http.StatusTooManyRequests }

// outcome is what became of all requests.
type outcome struct {
	requests, succeeded int
	failed              int           // no response, or neither a 2xx nor a 429
	failedLater         int           // of them, those that were not in flight when the fault began
	failedGets          int           // of them, the GETs
	failedUpstream      int           // of them, the requests that reached an upstream
	lost                int           // a success that no upstream has seen, or the response to another request
	duplicated          int           // POSTs that an upstream has seen twice
	beyondLimit         int           // requests of all users beyond what the guarantee allows
	admitted            float64       // of the busiest user, as a ratio of what the limit allows
	stall               time.Duration // the slowest response
	late                time.Duration // the longest delay in sending a request
	firstFailure        string
	lastFailure         time.Time
}

// evaluate compares requests with what reached the upstreams. A fault was injected between two times.
func evaluate(requests []request, began, injected time.Time, g guarantee) outcome {
	o := outcome{requests: len(requests)}
	users := map[string]float64{}
	first := requests[0].Sent
	last := requests[0].Sent
	for _, r := range requests {
		responded := r.Sent.Add(r.Took)
		o.stall, o.late = max(o.stall, r.Took), max(o.late, r.Late)
		if responded.After(last) {
			last = responded
		}
		if r.failed() {
			o.failed++
			if o.failed == 1 {
				o.firstFailure = fmt.Sprintf("%s %s: status %d, %v", r.method, r.id, r.Status, r.Err)
			}
			if responded.After(o.lastFailure) {
				o.lastFailure = responded
			}
			if r.Sent.After(injected) || responded.Before(began) {
				o.failedLater++
			}
			if r.method == http.MethodGet {
				o.failedGets++
			}
			if r.arrivals > 0 {
				o.failedUpstream++
			}
		}
		if r.Status/100 == 2 {
			o.succeeded++
		}
		if r.wrongResponse || (r.Status/100 == 2 && r.arrivals == 0) {
			o.lost++
		}
		if r.method == http.MethodPost && r.arrivals > 1 {
			o.duplicated++
		}
		if r.user != "" {
			users[r.user] += float64(r.arrivals)
		}
	}
	allowed := g.fullBuckets*userBurst + userRate*last.Sub(first).Seconds()
	for _, admitted := range users {
		o.admitted = max(o.admitted, admitted/allowed)
		o.beyondLimit += max(0, int(admitted-allowed*g.admitted))
	}
	return o
}

// violations says which parts of a guarantee do not hold.
func (g guarantee) violations(o outcome) []string {
	var all []string
	add := func(violated bool, format string, args ...any) {
		if violated {
			all = append(all, fmt.Sprintf(format, args...))
		}
	}
	switch {
	case g.reached > 0:
		add(float64(o.failedUpstream) > g.reached*float64(o.failed), "%d failed at an upstream", o.failedUpstream)
	case g.onlyInFlight:
		add(o.failedLater > 0, "%d failed that were not in flight", o.failedLater)
	default:
		add(o.failed > g.failed, "%d failed, first %s", o.failed, o.firstFailure)
	}
	add(g.onlyPosts && o.failedGets > 0, "%d GETs failed", o.failedGets)
	add(o.lost > 0, "%d lost", o.lost)
	add(o.duplicated > 0, "%d duplicated", o.duplicated)
	add(o.beyondLimit > 0, "%d admitted beyond the limit", o.beyondLimit)
	add(o.stall > g.stall, "slowest response after %s", o.stall.Round(time.Millisecond))
	return all
}

func (g guarantee) String() string {
	failed := fmt.Sprintf("≤ %d failed", g.failed)
	switch {
	case g.reached > 0:
		failed = fmt.Sprintf("≤ %.0f %% of the failed requests reach the upstream", 100*g.reached)
	case g.onlyInFlight:
		failed = "failed: only those in flight"
	case g.onlyPosts:
		failed += ", only POSTs"
	case g.failed == 0:
		failed = "0 failed"
	}
	burst := "B"
	if g.fullBuckets > 1 {
		burst = fmt.Sprintf("%g B", g.fullBuckets)
	}
	return fmt.Sprintf("%s; admitted ≤ %.2f of %s + R·T; response ≤ %s", failed, g.admitted, burst, g.stall)
}

func (r result) verdict() string {
	const maxLate = time.Second / 2
	switch problems := strings.Join(r.problems, "; "); {
	case problems == "":
		return "holds"
	case r.outcome.late > maxLate:
		return fmt.Sprintf("INVALID: requests were sent up to %s late; %s", r.outcome.late.Round(time.Millisecond), problems)
	default:
		return "MISSED: " + problems
	}
}

func (r result) String() string {
	o := r.outcome
	return fmt.Sprintf("%d requests, %d failed, %d lost, %d duplicated, admitted %.3f, slowest response %s, recovered after %s: %s",
		o.requests, o.failed, o.lost, o.duplicated, o.admitted, o.stall.Round(time.Millisecond), r.recovery.Round(10*time.Millisecond), r.verdict())
}

// table is the results file.
type table struct {
	conditions string
	rows       []result
}

func (t *table) String() string {
	missed := 0
	for _, r := range t.rows {
		if len(r.problems) > 0 {
			missed++
		}
	}

	var report results.Report
	report.AddParagraph("# Faults")
	report.AddParagraph("%sNodes, Redis, nginx, upstreams and load share the cores.", t.conditions)
	report.AddParagraph("Three gateways behind nginx, one Redis, three upstreams. "+
		"The load is %d requests per second unless an operation needs more. A sixth are POSTs. "+
		"A third is sent by two users at twice the rate of their limit, R = %d per second and B = %d.",
		defaultRate, userRate, userBurst)
	report.AddParagraph("Besides the guarantee of each line, no request may be lost (a 2xx that no upstream has seen), "+
		"no POST may reach an upstream twice, and the cluster must recover within %s: "+
		"every node sees all others, uses Redis, has closed all breakers and runs the same configuration. "+
		"Failed requests have no response, or one that is neither a 2xx nor a 429. "+
		"Admitted is the busier user's part of what the limit allows. "+
		"A guarantee that does not hold is INVALID if the machine could not send the load in time: "+
		"run it again on a quiet one.",
		recoveryTimeout)
	report.AddParagraph("Another experiment shows [a healthy route while other services hang](../bulkhead/RESULTS.md).")
	report.AddParagraph("%d guarantees hold, %d missed.", len(t.rows)-missed, missed)

	report.BeginTable("fault", "guarantee", "requests", "failed", "failed at an upstream", "lost", "duplicated",
		"admitted / allowed", "slowest response", "recovered after", "verdict")
	for _, r := range t.rows {
		report.AddRow(
			r.fault.name,
			r.fault.guarantee.String(),
			strconv.Itoa(r.outcome.requests),
			strconv.Itoa(r.outcome.failed),
			strconv.Itoa(r.outcome.failedUpstream),
			strconv.Itoa(r.outcome.lost),
			strconv.Itoa(r.outcome.duplicated),
			fmt.Sprintf("%.3f", r.outcome.admitted),
			r.outcome.stall.Round(time.Millisecond).String(),
			fmt.Sprintf("%.1f s", r.recovery.Seconds()),
			r.verdict(),
		)
	}
	return report.String()
}

// hundred returns 100 successful requests of one user, one each 10 ms, which take 5 ms.
func hundred(start time.Time) []request {
	var requests []request
	for i := range 100 {
		requests = append(requests, request{
			id:       fmt.Sprint(i),
			method:   http.MethodPost,
			user:     "ann",
			arrivals: 1,
			Result: harness.Result{
				Sent:   start.Add(time.Duration(i) * 10 * time.Millisecond),
				Took:   5 * time.Millisecond,
				Status: 200,
			},
		})
	}
	return requests
}

func TestEvaluateCountsProblems(t *testing.T) {
	start := time.Now()
	f := func(name string, i int, change func(*request), want outcome) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			requests := hundred(start)
			change(&requests[i])
			got := evaluate(requests, start.Add(500*time.Millisecond), start.Add(510*time.Millisecond), guarantee{fullBuckets: 2, admitted: 1})
			if got.failed != want.failed || got.failedLater != want.failedLater || got.failedGets != want.failedGets ||
				got.lost != want.lost || got.duplicated != want.duplicated || got.beyondLimit != 0 {
				t.Errorf("got %+v, want %+v", got, want)
			}
		})
	}
	f("no problem", 0, func(*request) {}, outcome{})
	f("a success that no upstream has seen", 0, func(r *request) { r.arrivals = 0 }, outcome{lost: 1})
	f("the response to another request", 3, func(r *request) { r.wrongResponse = true }, outcome{lost: 1})
	f("a POST that arrives twice", 7, func(r *request) { r.arrivals = 2 }, outcome{duplicated: 1})
	f("a GET that arrives twice", 7, func(r *request) { r.method, r.arrivals = http.MethodGet, 2 }, outcome{})
	f("a failure in flight", 50, func(r *request) { r.Status = 502 }, outcome{failed: 1})
	f("a failed GET", 50, func(r *request) { r.method, r.Status = http.MethodGet, 502 }, outcome{failed: 1, failedGets: 1})
	f("a failure before the fault", 9, func(r *request) { r.Status = 502 }, outcome{failed: 1, failedLater: 1})
	f("no response after the fault", 99, func(r *request) { r.Status = 0 }, outcome{failed: 1, failedLater: 1})
	f("a 401", 5, func(r *request) { r.Status = 401 }, outcome{failed: 1, failedLater: 1})
	f("a 429", 5, func(r *request) { r.Status, r.arrivals = 429, 0 }, outcome{})
}

func TestEvaluateMeasuresTimesAndAdmissions(t *testing.T) {
	start := time.Now()
	requests := hundred(start)
	requests[40].Status = 503
	requests[60].Took = 400 * time.Millisecond
	// 60 + 40 · 0.995 = 99.8 are allowed
	got := evaluate(requests, start, start, guarantee{fullBuckets: 1, admitted: .5})
	if want := start.Add(405 * time.Millisecond); !got.lastFailure.Equal(want) || got.stall != 400*time.Millisecond {
		t.Errorf("got the last failure after %s and the slowest response after %s, want 405ms and 400ms", got.lastFailure.Sub(start), got.stall)
	}
	if got.beyondLimit != 50 || got.admitted < 1 || got.admitted > 1.01 {
		t.Errorf("got %d beyond the limit and %.3f of what is allowed, want 50 and 1.002", got.beyondLimit, got.admitted)
	}
	if got := evaluate(requests, start, start, guarantee{fullBuckets: 2, admitted: .5}); got.beyondLimit != 20 {
		t.Errorf("got %d beyond the limit of two bursts, want 20", got.beyondLimit)
	}
}

func TestViolations(t *testing.T) {
	f := func(g guarantee, o outcome, want string) {
		t.Helper()
		t.Run(testutil.CaseName(o.failed, want), func(t *testing.T) {
			g.stall = second
			if got := strings.Join(g.violations(o), "; "); !strings.HasPrefix(got, want) || (want == "" && got != "") {
				t.Errorf("%+v with %+v: got %q, want %q", g, o, got, want)
			}
		})
	}
	f(guarantee{}, outcome{requests: 9, stall: second}, "")
	f(guarantee{failed: 3}, outcome{failed: 3, failedLater: 3}, "")
	f(guarantee{failed: 3}, outcome{failed: 4}, "4 failed")
	f(guarantee{failed: 3, onlyPosts: true}, outcome{failed: 2}, "")
	f(guarantee{failed: 3, onlyPosts: true}, outcome{failed: 2, failedGets: 1}, "1 GETs failed")
	f(guarantee{onlyInFlight: true}, outcome{failed: 9}, "")
	f(guarantee{onlyInFlight: true}, outcome{failed: 9, failedLater: 2}, "2 failed that were not in flight")
	f(guarantee{}, outcome{lost: 1}, "1 lost")
	f(guarantee{}, outcome{duplicated: 2}, "2 duplicated")
	f(guarantee{}, outcome{beyondLimit: 5}, "5 admitted beyond")
	f(guarantee{}, outcome{stall: 2 * second}, "slowest response after 2s")
}

func TestTable(t *testing.T) {
	text := (&table{rows: []result{
		{fault: fault{name: "one", guarantee: unnoticed()}, outcome: outcome{requests: 100, admitted: .98}},
		{
			fault:    fault{name: "two", guarantee: unnoticedWithLostData()},
			outcome:  outcome{requests: 90, failed: 4},
			problems: []string{"a|b"},
		},
	}}).String()
	for _, want := range []string{
		"1 guarantees hold, 1 missed.", "| one | 0 failed; admitted ≤ 1.02 of B + R·T; response ≤ 1s | 100 | 0 | 0 | 0 | 0 | 0.980 | 0s | 0.0 s | holds |",
		"≤ 1.02 of 2 B + R·T", `MISSED: a\|b |`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the table lacks %q:\n%s", want, text)
		}
	}
}

func TestFaultNamesAreUnique(t *testing.T) {
	names := map[string]bool{}
	for _, f := range faults() {
		if names[f.name] {
			t.Errorf("two faults are called %q", f.name)
		}
		names[f.name] = true
	}
}
