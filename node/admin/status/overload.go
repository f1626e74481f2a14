package status

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// maxShownCallers is how many callers the page names for an overloaded upstream.
const maxShownCallers = 3

// Overload is an upstream whose concurrency is currently limited by overload protection. The numbers are sums over all
// members.
type Overload struct {
	Upstream string                  `json:"upstream"`
	Mode     overload.Mode           `json:"mode"`
	Limit    int                     `json:"limit"`
	Running  int                     `json:"running"`
	Waiting  int                     `json:"waiting"`
	Callers  []overload.CallerStatus `json:"callers"` // the callers with the most requests
}

// sumOverloads adds up what the members report about overload protection. It returns one row for each upstream, sorted
// by name.
func sumOverloads(statuses map[string]Status) []Overload {
	rows := []Overload{}
	for _, member := range slices.Sorted(maps.Keys(statuses)) {
		for _, report := range statuses[member].Overload {
			i := slices.IndexFunc(rows, func(row Overload) bool { return row.Upstream == report.Upstream })
			if i < 0 {
				i = len(rows)
				rows = append(rows, Overload{Upstream: report.Upstream, Mode: report.Mode})
			}

			row := &rows[i]
			row.Limit += report.Limit
			row.Running += report.Running
			row.Waiting += report.Waiting
			row.Callers = append(row.Callers, report.Callers...)
		}
	}

	for i := range rows {
		rows[i].Callers = heaviestCallers(rows[i].Callers)
	}
	slices.SortFunc(rows, func(a, b Overload) int { return cmp.Compare(a.Upstream, b.Upstream) })
	return rows
}

// heaviestCallers merges the entries that different members report for the same caller. It returns the maxShownCallers
// callers with the most running and waiting requests.
func heaviestCallers(callers []overload.CallerStatus) []overload.CallerStatus {
	sums := map[string]overload.CallerStatus{}
	for _, c := range callers {
		c.Running += sums[c.Name].Running
		c.Waiting += sums[c.Name].Waiting
		sums[c.Name] = c
	}

	all := slices.AppendSeq([]overload.CallerStatus{}, maps.Values(sums))
	slices.SortFunc(all, func(a, b overload.CallerStatus) int {
		return cmp.Or(cmp.Compare(b.Running+b.Waiting, a.Running+a.Waiting), cmp.Compare(a.Name, b.Name))
	})
	return all[:min(maxShownCallers, len(all))]
}
