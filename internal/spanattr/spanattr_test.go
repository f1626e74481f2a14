package spanattr

import (
	"strings"
	"testing"
)

func TestClean(t *testing.T) {
	t.Parallel()
	almost := strings.Repeat("x", MaxLen-1)

	for value, want := range map[string]string{
		"a\xffb":      "a\uFFFDb",
		almost + "yz": almost + "y",
		almost + "ä":  almost,
	} {
		if got := Clean(value); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
