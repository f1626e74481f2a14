package quotaid

import (
	"cmp"
	"maps"
	"slices"
)

// pair is a quota that an edit removes, and one that it adds and that may be the same.
type pair struct{ removed, added *Quota }

// similarity has the overlap of each trait in percent (the Jaccard index). An earlier trait outweighs all later ones.
type similarity [9]uint8

func similarityOf(a, b *Traits) similarity {
	percent := func(a, b Trait) uint8 {
		if len(a) == 0 && len(b) == 0 {
			return 100
		}

		shared := a.countShared(b)
		return uint8(100 * shared / (len(a) + len(b) - shared)) //nolint:gosec // at most 100
	}

	return similarity{
		percent(a.Owners, b.Owners),
		percent(a.Paths, b.Paths),
		percent(a.Resources, b.Resources),
		percent(a.Segments, b.Segments),
		percent(a.Hosts, b.Hosts),
		percent(a.Conditions, b.Conditions),
		percent(a.Methods, b.Methods),
		percent(a.Numbers, b.Numbers),
		percent(a.Upstreams, b.Upstreams),
	}
}

// mayBeSame reports whether an added quota can be the edited form of a removed one.
func mayBeSame(removed, added *Quota) bool {
	hasSameCost := removed.CostFrom == added.CostFrom || removed.isInferred
	if removed.Per != added.Per || !hasSameCost || !removed.hasKeysOf(added) {
		return false
	}

	before := &removed.Traits
	after := &added.Traits
	switch {
	case before.Owners.overlaps(after.Owners), before.Paths.overlaps(after.Paths):
		return true
	case removed.Name != "" && added.Name != "":
		return false // another name in another place
	case before.Resources.overlaps(after.Resources):
		return before.Numbers.overlaps(after.Numbers) || before.Upstreams.overlaps(after.Upstreams)
	}

	// Unrelated quotas often have the same number and upstream, also those of another gateway on the same Redis.
	return false
}

// inherit gives added quotas the IDs of removed ones, the most similar pairs first. It returns the ties that it has
// broken.
func inherit(removed, added []*Quota) (ties []tie) {
	// The order of removed depends on what a node has run before, but all nodes must break a tie alike.
	slices.SortFunc(removed, func(a, b *Quota) int { return cmp.Compare(a.ID, b.ID) })

	bySimilarity := map[similarity][]pair{}
	for _, after := range added {
		for _, before := range removed {
			if mayBeSame(before, after) {
				s := similarityOf(&before.Traits, &after.Traits)
				bySimilarity[s] = append(bySimilarity[s], pair{removed: before, added: after})
			}
		}
	}

	isMatched := map[*Quota]bool{}
	hasBetterMatch := func(p pair) bool { return isMatched[p.removed] || isMatched[p.added] }
	descending := func(a, b similarity) int { return slices.Compare(b[:], a[:]) }

	for _, s := range slices.SortedFunc(maps.Keys(bySimilarity), descending) {
		candidates := slices.DeleteFunc(bySimilarity[s], hasBetterMatch)
		chosen := choose(candidates)
		ties = append(ties, findTies(candidates, chosen)...)

		for _, p := range chosen {
			isMatched[p.removed] = true
			isMatched[p.added] = true
			p.added.continueCount(p.removed)
		}
	}
	return ties
}

// choose returns as many candidates as possible that have no quota in common, so that no count ends that could go on.
// It prefers earlier ones. This is Kuhn's algorithm for a maximum bipartite matching.
func choose(candidates []pair) []pair {
	sources := map[*Quota][]*Quota{} // by added quota
	for _, p := range candidates {
		sources[p.added] = append(sources[p.added], p.removed)
	}

	heirs := map[*Quota]*Quota{} // by removed quota
	var place func(added *Quota, isVisited map[*Quota]bool) bool
	place = func(added *Quota, isVisited map[*Quota]bool) bool {
		if isVisited[added] {
			return false
		}
		isVisited[added] = true

		i := slices.IndexFunc(sources[added], func(source *Quota) bool { return heirs[source] == nil })
		if i < 0 {
			i = slices.IndexFunc(sources[added], func(source *Quota) bool { return place(heirs[source], isVisited) })
		}
		if i >= 0 {
			heirs[sources[added][i]] = added
		}
		return i >= 0
	}

	for i, p := range candidates {
		if i == 0 || p.added != candidates[i-1].added { // the candidates of one added quota are adjacent
			place(p.added, map[*Quota]bool{})
		}
	}
	return slices.DeleteFunc(slices.Clone(candidates), func(p pair) bool { return heirs[p.removed] != p.added })
}
