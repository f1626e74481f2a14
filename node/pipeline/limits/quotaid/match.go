package quotaid

import (
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// pair is a quota that an edit removes, and one that it adds and that may be the same.
type pair struct {
	removed, added *Quota
	similarity     similarity
}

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
	hasSameNumber := before.Numbers.overlaps(after.Numbers)
	hasSameUpstream := before.Upstreams.overlaps(after.Upstreams)
	hasSameResource := before.Resources.overlaps(after.Resources)

	switch {
	case before.Owners.overlaps(after.Owners), before.Paths.overlaps(after.Paths):
		return true
	case removed.Name != "" && added.Name != "":
		return false // another name in another place
	case len(before.Paths) == 0, len(after.Paths) == 0:
		return hasSameNumber // it has moved into or out of a plan, or global_rate_limit
	case hasSameNumber:
		return hasSameUpstream || hasSameResource
	}
	return hasSameUpstream && hasSameResource
}

// inherit gives added quotas the IDs of removed ones, the most similar pairs first. The error is a [check.FieldError].
func inherit(removed, added []*Quota) error {
	var pairs []pair
	for _, after := range added {
		for _, before := range removed {
			if mayBeSame(before, after) {
				similarity := similarityOf(&before.Traits, &after.Traits)
				pairs = append(pairs, pair{removed: before, added: after, similarity: similarity})
			}
		}
	}
	slices.SortStableFunc(pairs, func(a, b pair) int { return slices.Compare(b.similarity[:], a.similarity[:]) })

	chosen := map[*Quota]*pair{} // by both of its quotas
	for i := range pairs {
		p := &pairs[i]
		otherHeir := chosen[p.removed]
		otherSource := chosen[p.added]
		isSettled := func(other *pair) bool { return other != nil && other.similarity != p.similarity }

		switch {
		case isSettled(otherHeir), isSettled(otherSource):
			// One of the two has a better match.
		case p.removed.isInferred && (otherHeir != nil || otherSource != nil):
			// These counts can be left over from any earlier edit, so they must not keep a node from starting.
		case otherHeir != nil:
			return check.Errorf(p.added.Setting, "and %s could both continue the count of %s. "+
				"To share that count, give both the same name. To leave it to one of them, load a file with only "+
				"that one first", otherHeir.added.Setting, p.removed.describeOld())
		case otherSource != nil:
			return check.Errorf(p.added.Setting, "could continue the count of %s or of %s, but can keep only one. "+
				"To keep one, first load a file that edits only that quota. To start at 0, first load a file that "+
				"has the new quota beside both", otherSource.removed.describeOld(), p.removed.describeOld())
		default:
			chosen[p.removed] = p
			chosen[p.added] = p
			p.added.continueCount(p.removed)
		}
	}
	return nil
}
