package auth

import (
	"strings"
	"testing"
)

func TestIsImitation(t *testing.T) {
	t.Parallel()
	hashed := PrintableName("Ann\u00a0Lee")

	for name, want := range map[string]bool{
		hashed:                                  true,
		PrintableName(hashed):                   true,
		PrintableName(strings.Repeat("a", 600)): true,

		"ann":                   false,
		"wait...hash:tag":       false,
		hashed + "!":            false,
		strings.Repeat("a", 40): false,
	} {
		if got := IsImitation(name); got != want {
			t.Errorf("%q: got %t, want %t", name, got, want)
		}
	}
}
