package status

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

const (
	historySeconds = 60
	maxEvents      = 100
)

// history holds what the page shows about the recent past: the members' statistics for the charts, and the events.
type history struct {
	log zerolog.Logger

	mu      sync.Mutex // guards the fields below
	latest  *sample    // this node's latest sample; nil before the first one
	members map[string]series
	state   clusterState // the previous snapshot, which recordEvents compares with
	events  []Event      // newest last
}

// series holds a member's statistics for up to 60 seconds, one value per second, newest last. The series of the other
// members only begin when somebody opens the page.
type series struct {
	RPS   []uint64  `json:"rps"`
	P99MS []float64 `json:"p99_ms"`
}

// append stores this node's latest sample, and adds one second to the series of each member in statuses. It deletes the
// series of all other members.
func (h *history) append(latest *sample, statuses map[string]Status) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.latest = latest

	members := make(map[string]series, len(statuses))
	for name, status := range statuses {
		old := h.members[name]
		members[name] = series{RPS: appendValue(old.RPS, status.RPS), P99MS: appendValue(old.P99MS, status.P99MS)}
	}
	h.members = members
}

// appendValue appends a value to a series, and drops the values that are older than historySeconds. It works on a
// copy, because a page may still be reading the old series. value is nil if a member's status did not include it.
func appendValue[T any](values []T, value *T) []T {
	if value == nil {
		return values
	}
	first := max(len(values)+1-historySeconds, 0)
	return append(slices.Clone(values[first:]), *value)
}

// recordEvents records what has changed in the cluster since the last call.
func (h *history) recordEvents(state clusterState, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for _, e := range diffStates(h.state, state, &h.log) {
		e.At = now.UTC()
		h.events = append(h.events, e)
	}
	h.events = slices.Clone(h.events[max(len(h.events)-maxEvents, 0):])
	h.state = state
}

// snapshot returns the latest sample, the series of each member, and the events, newest first. The sample is empty if
// none has been taken yet.
func (h *history) snapshot() (*sample, map[string]series, []Event) {
	h.mu.Lock()
	defer h.mu.Unlock()

	events := cloneNonNil(h.events)
	slices.Reverse(events)
	return cmp.Or(h.latest, &sample{}), h.members, events
}
