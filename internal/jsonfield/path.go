package jsonfield

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// MaxPaths is the largest number of different paths that one [Reader] can have.
	MaxPaths = 16

	maxPathBytes = 128
	// maxLooseNameBytes leaves room for letters whose lower case takes more bytes.
	maxLooseNameBytes = 2 * maxPathBytes
)

// validName matches one name in a path. It leaves out the characters by which other path languages select arrays or
// several fields, so that such a path is an error instead of a field that is always missing.
var validName = regexp.MustCompile(`^[_$@-]*[\pL\pN][\pL\pN\pM_$@:-]*$`)

// CheckPath returns an error unless path consists of names with dots between them, such as params.name.
func CheckPath(path string) error {
	if len(path) > maxPathBytes {
		return fmt.Errorf("must be a path of at most %d bytes, got %d", maxPathBytes, len(path))
	}

	if strings.HasPrefix(path, "json:") {
		return fmt.Errorf("must be a path without the prefix json:, got %q", path)
	}

	for name := range strings.SplitSeq(path, ".") {
		isIndex := name != "" && strings.TrimFunc(name, unicode.IsDigit) == ""
		if isIndex || strings.Contains(name, "[") {
			return fmt.Errorf("must be the path of a JSON field that is in no array, got %q", path)
		}
		if !validName.MatchString(name) {
			return fmt.Errorf("must be the path of a JSON field, with only its names and dots between them, "+
				"such as model or params.name, got %q", path)
		}
	}
	return nil
}

// appendLooseName appends the form in which lenient parsers compare a name: without case, underscores and dashes. It
// also drops U+FFFD, which stands for invalid UTF-8, because some decoders skip such bytes. It stops once the result is
// too long to be a name in a path. ok is false if the name has a control character, at which a parser may cut it off.
func appendLooseName(to []byte, name []byte) (loose []byte, ok bool) {
	for _, r := range string(name) {
		switch {
		case unicode.IsControl(r):
			return to, false
		case r == '_', r == '-', r == unicode.ReplacementChar, len(to) > maxLooseNameBytes:
		default:
			to = utf8.AppendRune(to, foldCase(r))
		}
	}
	return to, true
}

// foldCase returns one letter for all that some case mapping makes equal, such as k, K and the Kelvin sign.
func foldCase(r rune) rune { return unicode.ToLower(unicode.ToUpper(r)) }
