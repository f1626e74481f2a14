package exceptions

import (
	"testing"
	"time"
)

// Releases without overrides of 0 ignore the last field. They would divide by a stored 0, so they must find a 1.
func TestOverrideOfZeroIsStoredAsOneWithAMark(t *testing.T) {
	t.Parallel()
	const storedOne = "\x01\x01\x00\x07\x64\x03ann" // version, number, unlimited, unit, until, by
	const storedZero = storedOne + "\x01"

	for number, stored := range map[int]string{0: storedZero, 1: storedOne} {
		terms := Terms{Number: &number, Unit: 7, Until: time.Unix(100, 0), By: "ann"}
		if got := string(encodeTerms(terms)); got != stored {
			t.Errorf("%d is stored as %q, want %q", number, got, stored)
		}
		if got := decodeTerms([]byte(stored)); got == nil || !got.HasSameNumber(terms) {
			t.Errorf("%q is read as %v, want %v", stored, got, terms)
		}
	}
}
