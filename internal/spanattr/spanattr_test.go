package spanattr

import (
	"strings"
	"testing"
)

func TestCleanReturnsValidUTF8OfAtMostMaxLen(t *testing.T) {
	t.Parallel()
	almostFull := strings.Repeat("x", MaxLen-1)

	for value, want := range map[string]string{
		"a\xffb":          "a\uFFFDb",
		almostFull + "yz": almostFull + "y",
		almostFull + "ä":  almostFull, // the two bytes of ä are not split
	} {
		if got := Clean(value); got != want {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}
