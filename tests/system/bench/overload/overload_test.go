//go:build linux

package main

import (
	"strings"
	"testing"
	"time"
)

const ms = time.Millisecond

func TestBackendQueuesWorkBeyondItsWorkers(t *testing.T) {
	b := newBackend(2)
	start := time.Now()
	for _, r := range []struct{ at, want time.Duration }{{0, 40}, {10, 50}, {20, 80}, {20, 90}, {500, 540}} {
		if got := b.schedule(start.Add(r.at*ms), 40*ms).Sub(start); got != r.want*ms {
			t.Errorf("the request at %v ends at %v, want %v", r.at*ms, got, r.want*ms)
		}
	}
}

func TestSummarize(t *testing.T) {
	during := []*response{
		{status: 200, took: 40 * ms, isLight: true},
		{status: 200, took: 300 * ms, due: 1900 * ms}, // too late for the goodput
		{status: 503, lag: 7 * ms},
		{took: defaultPatience, isLight: true},
	}
	want := stats{goodput: 0.5, success: 50, light: 50, afterwards: 100, p99: 300, lag: 7, rejected: 1, timeouts: 1}
	if got := summarize(during, during[:1], 2*time.Second); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestProxyThatRejectsAllFailsEveryCheck(t *testing.T) {
	rejected := []*response{{status: 503, isLight: true}}
	for _, s := range scenarios() {
		broken := trial{scenario: s, setup: s.setups[0], stats: summarize(rejected, rejected, time.Second)}
		broken.stats.share = 33
		if text, isMet := broken.verdict(); isMet != (s.checks == nil) || strings.Count(text, "failed") != len(s.checks) {
			t.Errorf("%s: got %q and %t", s.name, text, isMet)
		}
	}
}
