package status

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
)

// The history keeps 100 events, and one minute of metrics for each live member.
func TestHistoryIsBounded(t *testing.T) {
	t.Parallel()
	past := &history{}
	start := time.Unix(1_800_000_000, 0)
	isLost := func(string) bool { return true } // a member that is gone has failed; either kind of event would do

	// In each second, a member named after that second replaces the last one. Member a reports the second as its rate.
	for second := range 1000 {
		name := fmt.Sprint(second)
		state := clusterState{isLost: isLost, members: map[string]cluster.Member{name: {}}}
		past.recordEvents(state, start.Add(time.Duration(second)*time.Second))
		past.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(second)), P99MS: new(2.0)}}, name: {}})
	}

	_, members, events := past.snapshot()
	if len(events) != maxEvents {
		t.Errorf("got %d events, want %d", len(events), maxEvents)
	}
	newest := events[0]
	if newest.Subject != "999" || newest.Text != "joined the cluster" || !newest.At.Equal(start.Add(999*time.Second)) {
		t.Errorf("the first event is %+v, want that 999 has joined in the last second", newest)
	}

	if len(members) != 2 {
		t.Errorf("got the series of %d members, want only a and 999", len(members))
	}
	series := members["a"]
	if len(series.RPS) != historySeconds || len(series.P99MS) != historySeconds {
		t.Fatalf("got series of %d and %d seconds, want %d", len(series.RPS), len(series.P99MS), historySeconds)
	}
	if series.RPS[0] != 1000-60 || series.RPS[historySeconds-1] != 999 {
		t.Errorf("got the rates %v, want those of the last minute", series.RPS)
	}
}

// A page may still be reading the series while the next second is added.
func TestSeriesInUseDoNotChange(t *testing.T) {
	t.Parallel()
	past := &history{}
	for i := range 2 * historySeconds { // the series is full, so each new second drops the oldest
		past.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(i))}}})
	}
	_, members, _ := past.snapshot()
	before := slices.Clone(members["a"].RPS)

	// One more second, with any rate that the series does not have yet.
	past.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(7777))}}})

	if !slices.Equal(members["a"].RPS, before) {
		t.Error("the series changed while they were in use")
	}
}
