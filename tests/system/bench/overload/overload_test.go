//go:build linux

package main

import (
	"strings"
	"testing"
	"time"
)

const ms = time.Millisecond

func TestBackendQueuesWorkBeyondItsWorkers(t *testing.T) {
	const workers, work = 2, 40 * ms
	backend := newBackend(workers)
	start := time.Now()

	requests := []struct{ arrives, wantEnd time.Duration }{
		{arrives: 0, wantEnd: 40 * ms},
		{arrives: 10 * ms, wantEnd: 50 * ms},
		{arrives: 20 * ms, wantEnd: 80 * ms},   // waits for the first worker until 40 ms
		{arrives: 20 * ms, wantEnd: 90 * ms},   // waits for the second worker until 50 ms
		{arrives: 500 * ms, wantEnd: 540 * ms}, // both are idle again
	}
	for _, request := range requests {
		end := backend.schedule(start.Add(request.arrives), work)
		if got := end.Sub(start); got != request.wantEnd {
			t.Errorf("the request at %v ends at %v, want %v", request.arrives, got, request.wantEnd)
		}
	}
}

func TestSummarizeTurnsResponsesIntoStatistics(t *testing.T) {
	const scenarioLength = 2 * time.Second
	during := []*response{
		{status: 200, took: 40 * ms, isLight: true},
		{status: 200, took: 300 * ms, due: 1900 * ms}, // ends after the scenario, so it is no goodput
		{status: 503, lag: 7 * ms},
		{took: defaultPatience, isLight: true}, // no status: a timeout
	}
	afterwards := during[:1]

	got := summarize(during, afterwards, scenarioLength)

	want := stats{
		goodput:    0.5, // 1 success in 2 s
		success:    50,  // percent: 2 of 4
		light:      50,  // percent: 1 of the 2 requests of light callers
		afterwards: 100, // percent: 1 of 1
		p99:        300, // ms: the slower success
		lag:        7,   // ms: the request that was sent late
		rejected:   1,   // the 503
		timeouts:   1,
	}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// A check that even such a proxy passes would prove nothing.
func TestProxyThatRejectsAllFailsEveryCheck(t *testing.T) {
	rejected := []*response{{status: 503, isLight: true}}
	broken := summarize(rejected, rejected, time.Second)
	broken.share = 33 // percent: the first of three backends is not avoided; the checks allow 10 at most

	for _, scenario := range scenarios() {
		// Only the first setup of a scenario is checked. The others run for comparison.
		result := trial{scenario: scenario, setup: scenario.setups[0], stats: broken}

		verdict, isMet := result.verdict()

		if got := strings.Count(verdict, "failed"); got != len(scenario.checks) {
			t.Errorf("%s: %d checks failed, want all %d: %q", scenario.name, got, len(scenario.checks), verdict)
		}
		// A scenario without checks has nothing to fail, so only its verdict is met.
		if hasNoChecks := scenario.checks == nil; isMet != hasNoChecks {
			t.Errorf("%s: isMet is %t, want %t: %q", scenario.name, isMet, hasNoChecks, verdict)
		}
	}
}
