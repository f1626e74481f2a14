package quotaid

import (
	"fmt"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// tie is two equally similar pairs that have a quota in common, so that only one of them can be chosen.
type tie struct{ chosen, rejected pair }

// findTies returns a tie for each candidate that was not chosen. chosen is a result of [choose].
func findTies(candidates, chosen []pair) (ties []tie) {
	for _, p := range candidates {
		i := slices.IndexFunc(chosen, func(other pair) bool { return other.removed == p.removed })
		if i < 0 {
			i = slices.IndexFunc(chosen, func(other pair) bool { return other.added == p.added })
		}
		if chosen[i] != p {
			ties = append(ties, tie{chosen: chosen[i], rejected: p})
		}
	}
	return ties
}

func (t tie) isSplit() bool { return t.chosen.removed == t.rejected.removed }

// isInferred reports whether the tie is about counts that can be left over from any earlier edit. No file avoids it.
func (t tie) isInferred() bool { return t.chosen.removed.isInferred || t.rejected.removed.isInferred }

// refusal returns a [check.FieldError] that says how to avoid the tie.
func (t tie) refusal() error {
	if t.isSplit() {
		return check.Errorf(t.rejected.added.Setting, "and %s could both continue the count of %s. "+
			"To share that count, give both the same name. To leave it to one of them, load a file with only "+
			"that one first", t.chosen.added.Setting, t.chosen.removed.describeOld())
	}
	return check.Errorf(t.rejected.added.Setting, "could continue the count of %s or of %s, but can keep only one. "+
		"To keep one, first load a file that edits only that quota. To start at 0, first load a file that "+
		"has the new quota beside both", t.chosen.removed.describeOld(), t.rejected.removed.describeOld())
}

// warning says how the tie was broken.
func (t tie) warning() string {
	if t.isSplit() {
		return fmt.Sprintf("%s and %s could both continue the count of %s: the former does",
			t.chosen.added.Setting, t.rejected.added.Setting, t.chosen.removed.describeOld())
	}
	return fmt.Sprintf("%s could continue the count of %s or of %s: it continues the former",
		t.chosen.added.Setting, t.chosen.removed.describeOld(), t.rejected.removed.describeOld())
}
