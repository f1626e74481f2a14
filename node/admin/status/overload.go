package status

import (
	"cmp"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// maxShownCallers is how many callers the page names for an overloaded upstream.
const maxShownCallers = 3

// Overload is an upstream that has a concurrency limit at the moment. The numbers are sums over all members.
type Overload struct {
	Upstream string                  `json:"upstream"`
	Mode     overload.Mode           `json:"mode"`
	Limit    int                     `json:"limit"`
	Running  int                     `json:"running"`
	Waiting  int                     `json:"waiting"`
	Callers  []overload.CallerStatus `json:"callers"` // with the most requests
}

func sumOverloads(statuses map[string]Status) []Overload {
	rows := []Overload{}
	for _, member := range slices.Sorted(maps.Keys(statuses)) {
		for _, s := range statuses[member].Overload {
			i := slices.IndexFunc(rows, func(row Overload) bool { return row.Upstream == s.Upstream })
			if i < 0 {
				i, rows = len(rows), append(rows, Overload{Upstream: s.Upstream, Mode: s.Mode})
			}
			row := &rows[i]
			row.Limit = row.Limit + s.Limit
			row.Running = row.Running + s.Running
			row.Waiting = row.Waiting + s.Waiting
			row.Callers = append(row.Callers, s.Callers...)
		}
	}
	for i := range rows {
		rows[i].Callers = heaviest(rows[i].Callers)
	}
	slices.SortFunc(rows, func(a, b Overload) int { return cmp.Compare(a.Upstream, b.Upstream) })
	return rows
}

// heaviest adds up the requests of each caller, and returns the callers with the most.
func heaviest(callers []overload.CallerStatus) []overload.CallerStatus {
	sums := map[string]overload.CallerStatus{}
	for _, c := range callers {
		c.Running = c.Running + sums[c.Name].Running
		c.Waiting = c.Waiting + sums[c.Name].Waiting
		sums[c.Name] = c
	}
	all := slices.AppendSeq([]overload.CallerStatus{}, maps.Values(sums))
	slices.SortFunc(all, func(a, b overload.CallerStatus) int {
		return cmp.Or(cmp.Compare(b.Running+b.Waiting, a.Running+a.Waiting), cmp.Compare(a.Name, b.Name))
	})
	return all[:min(maxShownCallers, len(all))]
}
