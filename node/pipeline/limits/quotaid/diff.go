package quotaid

import (
	"fmt"
	"slices"
)

// Diff returns a sentence for each count that ends, starts again or changes its meaning if next replaces previous. All
// quotas must have their IDs.
func Diff(previous, next []Quota) (warnings []string) {
	earlier := byCountKey(previous)
	later := byCountKey(next)

	for _, before := range earlier {
		after := later[before.countKey()]
		if after == nil {
			warnings = append(warnings, "the count of "+before.describeOld()+" ends: its usage can no longer be "+
				"listed, and a new quota in its place starts at 0. To export the usage, restore the quota")
			continue
		}
		if before.isInferred {
			continue
		}
		warnings = append(warnings, compare(before, after)...)

		// A plan or route can also leave a count that others keep.
		left := before.Traits.Owners.without(after.Traits.Owners)
		if len(left) == 0 {
			continue
		}
		for _, other := range later {
			switch old := earlier[other.countKey()]; {
			case old == nil && (left.overlaps(other.Traits.Owners) || before.Traits.Paths.overlaps(other.Traits.Paths)):
				warnings = append(warnings, other.Setting+" gets a count of its own, which starts at 0")
			case old != nil && left.overlaps(other.Traits.Owners.without(old.Traits.Owners)):
				warnings = append(warnings, fmt.Sprintf("a route or plan moves from %s to %s, without its usage so far",
					before.describeOld(), old.describeOld()))
			}
		}
	}

	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// compare describes what changes for a count that goes on.
func compare(before, after *Quota) (warnings []string) {
	warnIf := func(condition bool, effect string) {
		if condition {
			warnings = append(warnings, before.describeOld()+" "+effect)
		}
	}

	warnIf(!slices.Equal(before.KeyBy, after.KeyBy),
		"gets another key_by: callers whose key changes start at 0, and the period lists old and new keys")
	warnIf(before.TimeZone != after.TimeZone && !before.isLifetime(),
		"gets another time_zone: the current period ends at another time, or at once")
	warnIf(before.CostFrom != after.CostFrom && !before.isLifetime(),
		"gets another cost_from: the current period adds up both kinds of cost")
	warnIf(before.CostFrom != after.CostFrom && before.isLifetime(),
		"gets another cost_from: its counts never reset, so they add up both kinds of cost from now on")
	warnIf(before.HistoryDays > 0 && after.HistoryDays == 0,
		"loses history_days: its history and its older periods can no longer be listed, so export them first")
	warnIf(before.HistoryDays > after.HistoryDays && after.HistoryDays > 0,
		"gets fewer history_days: older days and periods can no longer be listed, so export them first")
	warnIf(before.Name != after.Name && !before.isLifetime(),
		"gets another name: it keeps its counts, but overrides must be added again under the new name")

	for _, plan := range slices.Concat(before.SeparatePlans, after.SeparatePlans) {
		warnIf(slices.Contains(before.SeparatePlans, plan) != slices.Contains(after.SeparatePlans, plan),
			"counts the plan "+plan+" in other buckets, without its usage so far")
	}
	return warnings
}

func byCountKey(quotas []Quota) map[key]*Quota {
	counts := map[key]*Quota{}
	for i := range quotas {
		counts[quotas[i].countKey()] = &quotas[i]
	}
	return counts
}
