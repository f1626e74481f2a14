package auth

import (
	"strings"
	"testing"
)

// The log shows a long or unprintable name as its start and its hash. If another user chose that text as their name,
// blocking them would hit the first user.
func TestNameThatLooksHashedIsAnImitation(t *testing.T) {
	t.Parallel()
	hashed := PrintableName("Ann\u00a0Lee") // with a no-break space

	// A hashed name ends with "...hash:" and 32 digits. 600 bytes are more than MaxNameBytes, which is 512, so that
	// name is hashed too. 40 bytes have room for the digits, but lack the marker.
	for name, want := range map[string]bool{
		hashed:                                  true,
		PrintableName(hashed):                   true,
		PrintableName(strings.Repeat("a", 600)): true,

		"ann":                   false,
		"wait...hash:tag":       false, // the marker, but no 32 digits
		hashed + "!":            false, // the hash is not at the end
		strings.Repeat("a", 40): false,
	} {
		if got := IsImitation(name); got != want {
			t.Errorf("%q: got %t, want %t", name, got, want)
		}
	}
}
