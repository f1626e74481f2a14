package overload

import (
	"cmp"
	"slices"
	"time"
)

// Mode is what a gate does at the moment.
type Mode string

// The modes.
const (
	Watching   Mode = "watching"   // there is no limit
	Measuring  Mode = "measuring"  // there is a limit, but the overload is unconfirmed, so MaxWait does not apply
	Protecting Mode = "protecting" // requests that wait too long are rejected
	Shadowing  Mode = "shadow"     // there would be a limit; see [Settings.Shadow]
)

// Status is the state of a gate, for operators.
type Status struct {
	Mode         Mode `json:"mode"`
	Limit        int  `json:"limit"`         // the concurrent requests of this node, or 0 if there is no limit
	ClusterLimit int  `json:"cluster_limit"` // is 0 if there is no limit, or if it is not known yet
	Running      int  `json:"running"`
	Waiting      int  `json:"waiting"`
	Totals
}

// Totals count requests since the gate was created.
type Totals struct {
	Queued   uint64 `json:"queued"` // requests that had to wait, or would have without [Settings.Shadow]
	Rejected uint64 `json:"rejected"`
}

// CallerStatus counts the requests of one caller on this node.
type CallerStatus struct {
	Name    string `json:"name"`
	Running int    `json:"running"`
	Waiting int    `json:"waiting"`
}

// Status returns the present state.
func (g *Gate) Status() Status {
	g.mu.Lock()
	defer g.mu.Unlock()

	s := Status{
		Mode:         Measuring,
		Limit:        g.order.Limit,
		ClusterLimit: g.order.ClusterLimit,
		Running:      g.running.count(),
		Waiting:      g.queue.len(),
		Totals:       g.totals,
	}

	switch {
	case g.order.Limit == 0:
		s.Mode = Watching
	case g.settings.Shadow:
		s.Mode = Shadowing
	case g.order.Reject:
		s.Mode = Protecting
	}
	return s
}

// MeanDuration returns how long requests have held their permits recently.
func (g *Gate) MeanDuration() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return seconds(g.detector.recentDuration.mean)
}

// HeaviestCallers returns up to n callers with the most requests. Callers are only counted while there is a limit.
func (g *Gate) HeaviestCallers(n int) []CallerStatus {
	g.mu.Lock()
	all := make([]CallerStatus, 0, len(g.queue.callers))
	for _, c := range g.queue.callers {
		all = append(all, CallerStatus{Name: c.name, Running: c.running, Waiting: c.requests.Len()})
	}
	g.mu.Unlock()

	slices.SortFunc(all, func(a, b CallerStatus) int {
		return cmp.Or(cmp.Compare(b.Running+b.Waiting, a.Running+a.Waiting), cmp.Compare(a.Name, b.Name))
	})
	return all[:min(n, len(all))]
}
