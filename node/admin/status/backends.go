package status

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Backend has the worst health and the latest error that any member reports, and the load from all of them.
type Backend struct {
	pool.BackendStatus

	DownOn []string `json:"down_on,omitempty"` // the members for which it does not work
	Load
}

// severityOf orders the values of [pool.Health].
func severityOf(b pool.BackendStatus) uint64 {
	order := []pool.Health{pool.Healthy, pool.Unreachable, pool.Unhealthy, pool.Unresolved}
	return uint64(1 + slices.Index(order, b.Health))
}

// mergeBackends adds the reports of the other members to the backends of this node, and sorts them by name.
func mergeBackends(own []pool.BackendStatus, self string, statuses map[string]Status) []Backend {
	reports := map[string][]pool.BackendStatus{}
	byName := map[string]Backend{}
	for member, status := range statuses {
		reports[member] = status.Backends
	}
	reports[self] = own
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
			byName[b.Backend] = b
		}
	}
	all := slices.AppendSeq([]Backend{}, maps.Values(byName))
	slices.SortFunc(all, func(a, b Backend) int { return cmp.Compare(a.Backend, b.Backend) })
	return all
}
