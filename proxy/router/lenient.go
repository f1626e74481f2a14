package router

import (
	"path"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// LenientRouter detects paths that other servers read as the path of another route. Some of them ignore
// path parameters (";a=b"), the case or a slash at the end, or decode escapes twice. A client could then
// reach a protected path through an open route.
type LenientRouter struct {
	router      *Router
	patterns    []*PerPath[string] // of each route, as they are written
	ignoreCase  bool
	ignoreSlash bool
	// isOther is true if normalizing has changed the pattern of a route. Then any path can have a second reading.
	isOther bool
}

// NewLenient builds a LenientRouter from valid routes. If two routes differ only in their case or in a slash at the
// end, the upstreams evidently distinguish them, so the router does too.
func NewLenient(routes []Match) *LenientRouter {
	var l *LenientRouter
	for _, ignore := range []struct{ letterCase, slash bool }{{true, true}, {true, false}, {false, true}, {false, false}} {
		l = &LenientRouter{ignoreCase: ignore.letterCase, ignoreSlash: ignore.slash}
		others := make([]Match, len(routes))
		for i, m := range routes {
			others[i] = Match{Methods: m.Methods, Hosts: m.Hosts, IsVariant: m.IsVariant}
			for _, pattern := range m.Paths {
				others[i].Paths = append(others[i].Paths, l.normalize(pattern))
			}
			l.patterns = append(l.patterns, perPath(others[i].Paths, m.Paths))
			l.isOther = l.isOther || !slices.Equal(others[i].Paths, m.Paths)
		}
		var err error
		if l.router, _, err = build(others); err == nil {
			break
		}
	}
	return l
}

// IsAmbiguous reports whether a server may read a canonical path as the path of another route. isSame reports whether a
// route, which a reading matches with this pattern, is the one that was chosen, or has the same access rules.
func (l *LenientRouter) IsAmbiguous(method, host, path string, isSame func(route int, pattern string) bool) bool {
	differs := func(reading string) bool {
		reading = l.normalize(reading)
		route, err := l.router.Match(method, host, reading)
		if err != nil {
			return hasOtherSegments(path) // it may lead to something that no route is meant for
		}
		return !isSame(route, l.patterns[route].For(reading))
	}
	if !strings.ContainsAny(path, ";%") && !strings.Contains(path, "//") && !strings.Contains(path, "/.") {
		return (l.isOther || l.normalize(path) != path) && differs(path)
	}
	if slices.ContainsFunc(readings(path), differs) {
		return true
	}
	decoded := path
	for range maxDecodings {
		next := reqvalue.DecodeEscapes(decoded)
		if next == decoded {
			break
		}
		decoded = next
		if slices.ContainsFunc(readings(decoded), func(reading string) bool { return differs(escapePath(reading)) }) {
			return true
		}
	}
	return false
}

// maxDecodings is how often a chain of servers may percent-decode a path.
const maxDecodings = 3

// SameLocation reports whether two patterns differ only in what is below the same path: /a, /a/ and /a/*. One often
// redirects to the other.
func SameLocation(a, b string) bool {
	base := func(pattern string) string { return strings.TrimSuffix(strings.TrimSuffix(pattern, "/*"), "/") }
	return base(a) == base(b)
}

// normalize removes from a path or a pattern what lenient servers ignore.
func (l *LenientRouter) normalize(path string) string {
	if l.ignoreCase {
		path = lowerCase(path)
	}
	if l.ignoreSlash && len(path) > 1 {
		path = strings.TrimSuffix(path, "/")
	}
	return path
}

// readings returns what servers can read in a path. Some take it as a URL, in which a host follows "//": new
// URL(request.url, base) in Node.js reads //x/admin as /admin. The gateway may have removed a prefix before that.
func readings(decoded string) []string {
	decoded = strings.ReplaceAll(decoded, `\`, "/")
	list := []string{readSegments(decoded)}
	if i := strings.Index(decoded, "//"); i >= 0 {
		_, afterHost, _ := strings.Cut(strings.TrimLeft(decoded[i:], "/"), "/")
		list = append(list, readSegments(decoded[:i]+"/"+afterHost))
	}
	return list
}

// readSegments returns the path for a server that removes path parameters, and resolves dot segments and empty ones.
func readSegments(decoded string) string {
	segments := strings.Split(decoded, "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, ";")
	}
	clean := path.Clean(strings.Join(segments, "/"))
	if strings.HasSuffix(decoded, "/") && clean != "/" {
		clean += "/"
	}
	return clean
}

// escapePath escapes only what a path cannot contain. Package url also escapes parentheses, which patterns can have.
func escapePath(decoded string) string {
	out := make([]byte, 0, len(decoded))
	for _, c := range []byte(decoded) {
		if isPathByte(c) {
			out = append(out, c)
		} else {
			out = appendEscape(out, c)
		}
	}
	return string(out)
}

// lowerCase converts a path or a pattern to lower case, except for escapes. It does not allocate if nothing changes.
func lowerCase(path string) string {
	if !strings.ContainsFunc(path, func(r rune) bool { return 'A' <= r && r <= 'Z' }) {
		return path
	}
	out := []byte(path)
	for i := 0; i < len(out); i++ {
		if out[i] == '%' {
			i += 2
		} else if 'A' <= out[i] && out[i] <= 'Z' {
			out[i] += 'a' - 'A'
		}
	}
	return string(out)
}

// HasSecondReading reports whether some servers read a canonical path as another one, whatever the routes are: it has
// empty or dot segments, escaped slashes, path parameters, or escapes that can be decoded twice.
func HasSecondReading(path string) bool {
	decoded := reqvalue.DecodeEscapes(path)
	return !IsPlainPath(path) || strings.Contains(decoded, ";") || reqvalue.DecodeEscapes(decoded) != decoded
}
