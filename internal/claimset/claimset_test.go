package claimset

import (
	"slices"
	"strings"
	"testing"
)

func TestNameAndValueAreKeptApart(t *testing.T) {
	t.Parallel()
	if HashOf("ab", "c") == HashOf("a", "bc") || HashOf("a=b", "c") == HashOf("a", "b=c") {
		t.Error("different claims have the same hash")
	}
}

func TestSetHoldsOnceWhatCanBeBlocked(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat("x", MaxBytes)

	var set Builder
	set.Add("org", "acme")
	set.Add("org", "acme")
	set.Add(longest, longest)
	set.Add("org", "")
	set.Add("org", longest+"x")
	set.Add(longest+"x", "acme")
	set.Add("exp", "1800000000")

	want := []Hash{HashOf("org", "acme"), HashOf(longest, longest)}
	slices.Sort(want)
	if got := slices.Collect(set.Set().All()); !slices.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
