package status

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Backend is a backend as the whole cluster sees it. It has the worst health, the longest slowness and the latest error
// that any member reports, and the sum of the members' load.
type Backend struct {
	pool.BackendStatus

	DownOn []string `json:"down_on,omitempty"` // the members that consider the backend down
	SlowOn []string `json:"slow_on,omitempty"` // the members that consider it slow
	Load
}

// severityOf ranks a backend by its health: the worse the [pool.Health], the higher the result. It is 0 if the health
// is unknown.
func severityOf(b pool.BackendStatus) uint64 {
	order := []pool.Health{pool.Healthy, pool.Unreachable, pool.Unhealthy, pool.Unresolved}
	return uint64(1 + slices.Index(order, b.Health))
}

// urgencyOf ranks a backend for a status that has no room for all. One that is down or slow comes first.
func urgencyOf(b pool.BackendStatus) uint64 {
	urgency := 2 * severityOf(b)
	if b.Slow != nil {
		urgency++
	}
	return urgency
}

// mergeBackends merges this node's backends with the backends that the other members report, and sorts them by name.
func mergeBackends(own []pool.BackendStatus, self string, statuses map[string]Status) []Backend {
	reports := map[string][]pool.BackendStatus{}
	for member, status := range statuses {
		reports[member] = status.Backends
	}
	reports[self] = own

	byName := map[string]Backend{}
	for _, member := range slices.Sorted(maps.Keys(reports)) {
		for _, report := range reports[member] {
			b, isKnown := byName[report.Backend]
			if !isKnown || severityOf(report) > severityOf(b.BackendStatus) {
				b.Backend = report.Backend
				b.Upstream = report.Upstream
				b.Health = report.Health
			}
			if report.LastErrorAt.After(b.LastErrorAt) {
				b.LastError = telemetry.Sanitize(report.LastError)
				b.LastErrorAt = report.LastErrorAt
			}
			if report.Health.IsDown() {
				b.DownOn = append(b.DownOn, member)
			}
			if report.Slow != nil {
				b.SlowOn = append(b.SlowOn, member)
				if b.Slow == nil || report.Slow.MS > b.Slow.MS {
					b.Slow = report.Slow
				}
			}
			byName[b.Backend] = b
		}
	}

	all := slices.AppendSeq([]Backend{}, maps.Values(byName))
	slices.SortFunc(all, func(a, b Backend) int { return cmp.Compare(a.Backend, b.Backend) })
	return all
}
