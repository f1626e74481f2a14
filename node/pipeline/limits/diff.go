package limits

import (
	"fmt"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Quotas are the quotas of a configuration, for comparing it with another.
type Quotas struct {
	config  *config.Config
	byCount map[quotaCount]*Limit
	byOwner map[string][]*Limit // an owner is a plan, a route, or global_rate_limit
}

// quotaCount is the part of a bucket's name that all callers of a quota have in common.
type quotaCount struct{ id, window string }

func (l *Limit) count() quotaCount { return quotaCount{id: l.ID, window: l.Window} }

// Quotas collects the quotas of a set that was compiled from cfg. byRoute has its routes by their IDs.
func (s *Set) Quotas(cfg *config.Config, byRoute map[string]*Route) *Quotas {
	q := &Quotas{config: cfg, byCount: map[quotaCount]*Limit{}, byOwner: map[string][]*Limit{}}
	add := func(owner string, limits []*Limit) {
		for _, l := range limits {
			if l.Kind != limiter.Quota {
				continue
			}
			q.byOwner[owner] = append(q.byOwner[owner], l)
			if q.byCount[l.count()] == nil {
				q.byCount[l.count()] = l
			}
		}
	}

	add("global", s.Global)
	for _, plan := range slices.Sorted(maps.Keys(s.Plans)) {
		add("plan "+plan, s.Plans[plan])
	}
	for _, id := range slices.Sorted(maps.Keys(byRoute)) {
		add("route "+id, byRoute[id].All[len(s.Global):])
	}
	return q
}

// Diff returns a sentence for each count that ends, starts again or changes its meaning if next replaces q.
func (q *Quotas) Diff(next *Quotas) (warnings []string) {
	for count, before := range q.byCount {
		// IDs are not shown, because they contain the values of variables.
		name := "the quota in the old " + string(before.setting)
		if before.Config.Name != "" {
			name = "the quota " + q.config.Source().AsWritten(before.Config.Name)
		}
		warnings = append(warnings, compareQuota(name, before, next.byCount[count])...)
	}

	// A plan or route can also leave a count that others keep.
	for owner, quotas := range next.byOwner {
		isLeft := func(before *Limit) bool {
			isSame := func(after *Limit) bool { return after.count() == before.count() }
			return next.byCount[before.count()] != nil && !slices.ContainsFunc(quotas, isSame)
		}
		for _, after := range quotas {
			if q.byCount[after.count()] == nil && slices.ContainsFunc(q.byOwner[owner], isLeft) {
				warnings = append(warnings, string(after.setting)+" gets a count of its own, which starts at 0")
			}
		}
	}

	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// compareQuota describes what happens to the count of a quota. after is nil if no quota continues that count.
func compareQuota(name string, before, after *Limit) (warnings []string) {
	warnIf := func(condition bool, format string, args ...any) {
		if condition {
			warnings = append(warnings, fmt.Sprintf(format, args...))
		}
	}

	if after == nil {
		return []string{"the count of " + name + " ends: its usage can no longer be listed, " +
			"and a new quota in its place starts at 0. Export it first"}
	}

	warnIf(!slices.Equal(before.Config.KeyBy, after.Config.KeyBy),
		"%s gets another key_by: callers whose key changes start at 0, and the period lists old and new keys", name)
	warnIf(before.TimeZone.String() != after.TimeZone.String(),
		"%s gets another time_zone: the current period ends at another time, or at once", name)
	warnIf(before.CostFrom != after.CostFrom,
		"%s gets another cost_from: the current period adds up both kinds of cost", name)

	oldIDs := before.PlanIDs()
	newIDs := after.PlanIDs()
	for _, plan := range slices.AppendSeq(slices.Collect(maps.Keys(oldIDs)), maps.Keys(newIDs)) {
		warnIf(oldIDs[plan] != newIDs[plan],
			"%s counts the plan %s in other buckets, without its usage so far", name, plan)
	}
	return warnings
}
