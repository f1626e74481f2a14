package claimset

import (
	"slices"
	"strconv"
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

// setOfGroups returns the claims of a caller who is in the groups from first up to, but without, end.
func setOfGroups(first, end int) Set {
	var set Builder
	for group := first; group < end; group++ {
		set.Add("groups", strconv.Itoa(group))
	}
	return set.Set()
}

// A claim that packing loses or adds would let a blocked caller in, or block another one.
func TestPackedSetHasTheSameClaims(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		set, sample Set
		wantWords   int // of 8 bytes
	}{
		{name: "no sample", set: setOfGroups(0, 5), wantWords: 5},
		{name: "no claims", sample: setOfGroups(0, 5), wantWords: 1},
		{name: "nothing in common", set: setOfGroups(0, 5), sample: setOfGroups(5, 10), wantWords: 1 + 5},
		{name: "two claims of its own", set: setOfGroups(0, 20), sample: setOfGroups(2, 30), wantWords: 1 + 2},
		{name: "a full sample", set: setOfGroups(0, 99), sample: setOfGroups(0, 99), wantWords: 1 + 99 - maxSample},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			sample := test.sample.Sample()

			packed := test.set.Pack(sample)

			got := slices.Sorted(Unpack(string(packed), sample).All())
			if want := slices.Sorted(test.set.All()); !slices.Equal(got, want) {
				t.Errorf("got %x, want %x", got, want)
			}
			if len(packed) != test.wantWords*hashBytes {
				t.Errorf("got %d bytes, want %d", len(packed), test.wantWords*hashBytes)
			}
		})
	}
}
