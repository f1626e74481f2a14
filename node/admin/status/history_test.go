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
	h := &history{}
	now := time.Unix(1_800_000_000, 0)
	isLost := func(string) bool { return true }
	for i := range 1000 {
		h.recordEvents(clusterState{isLost: isLost, members: map[string]cluster.Member{fmt.Sprint(i): {}}}, now.Add(time.Duration(i)*time.Second))
		h.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(i)), P99MS: new(2.0)}}, fmt.Sprint(i): {}})
	}
	_, members, events := h.snapshot()
	if len(events) != maxEvents || events[0].Subject != "999" || events[0].Text != "joined the cluster" || !events[0].At.Equal(now.Add(999*time.Second)) {
		t.Errorf("%d events, the newest %+v", len(events), events[0])
	}
	if a := members["a"]; len(members) != 2 || len(a.RPS) != historySeconds || len(a.P99MS) != historySeconds || a.RPS[historySeconds-1] != 999 || a.RPS[0] != 940 {
		t.Errorf("%d members, the series of a are %v", len(members), a)
	}
}

// A page may still be reading the series while the next second is added.
func TestSeriesInUseDoNotChange(t *testing.T) {
	t.Parallel()
	h := &history{}
	for i := range 2 * historySeconds {
		h.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(i))}}})
	}
	_, members, _ := h.snapshot()
	before := slices.Clone(members["a"].RPS)
	h.append(nil, map[string]Status{"a": {Stats: Stats{RPS: new(uint64(7777))}}})
	if !slices.Equal(members["a"].RPS, before) {
		t.Error("the series changed while they were in use")
	}
}
