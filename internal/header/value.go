package header

import (
	"errors"
	"strings"
	"unicode"
)

var (
	errControl = errors.New("contains control characters")
	errSpaces  = errors.New("begins or ends with a space")
)

// CheckValue returns an error for a value that would change on the way to the upstream. Control characters could
// terminate the header, and surrounding spaces are removed, so " root" would become "root".
func CheckValue(text string) error {
	if strings.ContainsFunc(text, unicode.IsControl) {
		return errControl
	}
	if strings.TrimSpace(text) != text {
		return errSpaces
	}
	return nil
}
