package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrBadPath means that the path is ambiguous or invalid. The status is 400.
var ErrBadPath = errors.New("bad path")

// CanonicalPath normalizes a raw request path without query (RFC 3986 section 6.2.2).
//
// It decodes escaped unreserved characters, writes other escapes in upper case and escapes bytes that are not allowed
// in a path. It returns [ErrBadPath] for what only attacks contain: ".." segments in any spelling, "%00" and invalid
// escapes. The result does not alias raw.
//
// Servers can read the result in different ways if it contains "//" or "%2F", see [LenientRouter].
func CanonicalPath(raw []byte) (string, error) {
	if len(raw) == 0 || raw[0] != '/' {
		return "", badPath("must start with /")
	}
	ordinary := 0
	for ordinary < len(raw) && isPathByte(raw[ordinary]) {
		ordinary++
	}
	var stack [256]byte
	out := append(stack[:0], raw[:ordinary]...)
	for i := ordinary; i < len(raw); i++ {
		c := raw[i]
		if c == '%' {
			plain, ok := unescape(raw[i:])
			if !ok {
				return "", badPath("invalid or forbidden escape")
			}
			out = appendDecoded(out, plain)
			i += 2
			continue
		}
		switch {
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

// IsPlainPath reports whether a path is canonical, and all servers read it in the same way. The paths in a
// configuration must be plain.
func IsPlainPath(path string) bool {
	canonical, err := CanonicalPath([]byte(path))
	return err == nil && canonical == path && !hasOtherSegments(path) && !strings.Contains(path+"/", "/./")
}

// hasOtherSegments reports whether some servers split a canonical path at other places.
func hasOtherSegments(path string) bool {
	return strings.Contains(path, "//") || strings.Contains(path, "%2F") || strings.Contains(path, "%5C")
}

func badPath(reason string) error {
	return fmt.Errorf("invalid path: %s: %w", reason, ErrBadPath)
}

// unescape decodes the escape at the start of b. Some servers take %00 as the end of the path.
func unescape(b []byte) (byte, bool) {
	if len(b) < 3 {
		return 0, false
	}
	high, ok1 := unhex(b[1])
	low, ok2 := unhex(b[2])
	c := high<<4 | low
	return c, ok1 && ok2 && c != 0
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

func isUnreserved(c byte) bool {
	switch {
	case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		return true
	}
	return c == '-' || c == '.' || c == '_' || c == '~'
}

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

func isForbidden(c byte) bool {
	return c <= ' ' || c == 0x7f || c == '?' || c == '#'
}

// hasDotDot reports whether a path has a ".." segment for any server. Some also split it at escaped slashes and at
// backslashes, or remove path parameters first, as in "..;x".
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

// endsSegment reports whether the name of a segment ends where this rest of a path begins, for any server.
func endsSegment(rest string) bool {
	isNext := func(delimiter string) bool { return strings.HasPrefix(rest, delimiter) }
	return rest == "" || slices.ContainsFunc([]string{"/", "%2F", "%5C", ";", "%3B"}, isNext)
}
