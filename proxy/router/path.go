package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrBadPath means that the path is ambiguous or invalid. The status is 400.
var ErrBadPath = errors.New("bad path")

// CanonicalPath normalizes a raw request path, which must not include the query (RFC 3986 section 6.2.2). It decodes
// escaped unreserved characters, writes other escapes in upper case, and escapes bytes that are not allowed in a path.
// The result does not alias raw.
//
// It returns [ErrBadPath] for input that only attacks contain: ".." segments in any spelling, "%00" and invalid
// escapes.
//
// Servers can still read the result in different ways if it contains "//" or "%2F". See [LenientRouter].
func CanonicalPath(raw []byte) (string, error) {
	if len(raw) == 0 || raw[0] != '/' {
		return "", badPath("must start with /")
	}

	// Copy the leading bytes that need no change in one step. Usually that is the whole path.
	unchanged := 0
	for unchanged < len(raw) && isPathByte(raw[unchanged]) {
		unchanged++
	}
	var stack [256]byte
	out := append(stack[:0], raw[:unchanged]...)

	for i := unchanged; i < len(raw); i++ {
		switch c := raw[i]; {
		case c == '%':
			decoded, ok := unescape(raw[i:])
			if !ok {
				return "", badPath("invalid or forbidden escape")
			}
			out = appendDecoded(out, decoded)
			i += 2 // the two hex digits
		case isPathByte(c):
			out = append(out, c)
		case isForbidden(c):
			return "", badPath("forbidden character")
		default:
			out = appendEscape(out, c)
		}
	}

	canonical := string(out)
	if hasDotDot(canonical) {
		return "", badPath("dot segment")
	}
	return canonical, nil
}

// IsPlainPath reports whether a path is canonical (see [CanonicalPath]) and has nothing that servers split or resolve
// in different ways: no "//", no escaped slash or backslash, and no "." segment. The paths in a configuration must be
// plain.
func IsPlainPath(path string) bool {
	canonical, err := CanonicalPath([]byte(path))
	isCanonical := err == nil && canonical == path
	return isCanonical && !hasAmbiguousSlash(path) && !strings.Contains(path+"/", "/./")
}

// hasAmbiguousSlash reports whether some servers split a canonical path into different segments than the router does,
// because it has an empty segment, an escaped slash or an escaped backslash.
func hasAmbiguousSlash(path string) bool {
	return strings.Contains(path, "//") || strings.Contains(path, "%2F") || strings.Contains(path, "%5C")
}

func badPath(reason string) error {
	return fmt.Errorf("invalid path: %s: %w", reason, ErrBadPath)
}

// unescape decodes the escape at the start of b. It reports false if the escape is invalid or is %00, at which some
// servers truncate the path.
func unescape(b []byte) (byte, bool) {
	if len(b) < len("%XX") {
		return 0, false
	}

	high, highOK := unhex(b[1])
	low, lowOK := unhex(b[2])
	c := high<<4 | low
	return c, highOK && lowOK && c != 0
}

func unhex(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10, true
	}
	return 0, false
}

// appendDecoded appends the canonical form of c, which was percent-encoded in the request. It appends an unreserved
// character as it is, and escapes any other byte again. For example, %61 becomes a, and %2f becomes %2F.
func appendDecoded(out []byte, c byte) []byte {
	if isUnreserved(c) {
		return append(out, c)
	}
	return appendEscape(out, c)
}

func appendEscape(out []byte, c byte) []byte {
	const digits = "0123456789ABCDEF"
	return append(out, '%', digits[c>>4], digits[c&15])
}

// isUnreserved reports whether c means the same with and without an escape (RFC 3986 section 2.3).
func isUnreserved(c byte) bool {
	switch {
	case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		return true
	}
	return c == '-' || c == '.' || c == '_' || c == '~'
}

// isPathByte reports whether a path can contain c without an escape (RFC 3986 section 3.3).
func isPathByte(c byte) bool {
	if isUnreserved(c) {
		return true
	}
	switch c {
	case '/', '!', '$', '&', '\'', '(', ')', '*', '+', ',', ';', '=', ':', '@':
		return true
	}
	return false
}

// isForbidden reports whether a path is rejected if it contains c without an escape.
func isForbidden(c byte) bool {
	return c <= ' ' || c == 0x7f || c == '?' || c == '#'
}

// hasDotDot reports whether any server may find a ".." segment in a canonical path. Besides "/../", it finds forms such
// as "%2F..%5C" and "/..;x", because some servers also split a path at escaped slashes and backslashes, or drop
// everything after a ";" in a segment.
func hasDotDot(path string) bool {
	if !strings.Contains(path, "..") {
		return false
	}

	for _, separator := range []string{"/", "%2F", "%5C"} {
		for rest := path; ; {
			_, after, found := strings.Cut(rest, separator+"..")
			if !found {
				break
			}
			if endsSegment(after) {
				return true
			}
			rest = after
		}
	}
	return false
}

// endsSegment reports whether rest, the text after a ".." in a canonical path, is empty or begins with something that a
// server may treat as the end of the segment: a slash, an escaped slash or backslash, or a semicolon.
func endsSegment(rest string) bool {
	isNext := func(delimiter string) bool { return strings.HasPrefix(rest, delimiter) }
	return rest == "" || slices.ContainsFunc([]string{"/", "%2F", "%5C", ";", "%3B"}, isNext)
}
