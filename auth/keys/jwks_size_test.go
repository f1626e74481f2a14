package keys

import (
	"strings"
	"testing"
)

// Each invalid entry gets an error, which the source keeps and logs. 130,000 of them would take 100 MiB. That many
// entries of two bytes just fit into the 256 KiB that a JWKS may have (maxKeyFileBytes).
func TestJWKSWithTooManyEntriesHasOneError(t *testing.T) {
	t.Parallel()
	text := `{"keys": [` + strings.Repeat("0,", 130_000) + `0]}`

	_, err := parseJWKS([]byte(text))

	if want := "must have at most 1000 keys, got 130001"; err == nil || err.Error() != want {
		t.Errorf("got %.200v, want %q", err, want)
	}
}
