package router

import (
	"net/url"
	"path"
	"slices"
	"strings"
)

// LenientRouter detects paths that other servers read as the path of another route. Some of them ignore
// path parameters (";a=b"), the case or a slash at the end, or decode escapes twice. A client could then
// reach a protected path through an open route.
type LenientRouter struct {
	router      *Router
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
			others[i] = Match{Path: l.normalize(m.Path), Methods: m.Methods, Hosts: m.Hosts, IsVariant: m.IsVariant}
			l.isOther = l.isOther || others[i].Path != m.Path
		}
		var err error
		if l.router, err = New(others); err == nil {
			break
		}
	}
	return l
}

// IsAmbiguous reports whether a server may read a canonical path as the path of another route. isSame reports whether a
// route is the one that was chosen, or has the same access rules.
func (l *LenientRouter) IsAmbiguous(method, host, path string, isSame func(route int) bool) bool {
	differs := func(reading string) bool {
		route, err := l.router.Match(method, host, l.normalize(reading))
		if err != nil {
			return hasOtherSegments(path) // it may lead to something that no route is meant for
		}
		return !isSame(route)
	}
	if !strings.ContainsAny(path, ";%") && !strings.Contains(path, "//") && !strings.Contains(path, "/.") {
		return (l.isOther || l.normalize(path) != path) && differs(path)
	}
	if slices.ContainsFunc(readings(path), differs) {
		return true
	}
	decoded := path
	for range maxDecodings {
		next := decodeEscapes(decoded)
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
	base := func(pattern string) string { return strings.TrimSuffix(strings.TrimSuffix(pattern, "*"), "/") }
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

// decodeEscapes leaves invalid escapes as they are, as many servers do.
func decodeEscapes(path string) string {
	var decoded []byte
	for rest := []byte(path); len(rest) > 0; {
		if c, ok := unescape(rest); rest[0] == '%' && ok {
			decoded, rest = append(decoded, c), rest[3:]
		} else {
			decoded, rest = append(decoded, rest[0]), rest[1:]
		}
	}
	return string(decoded)
}

func escapePath(decoded string) string {
	escaped, err := CanonicalPath([]byte((&url.URL{Path: decoded}).EscapedPath()))
	if err != nil {
		return decoded
	}
	return escaped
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
	decoded := decodeEscapes(path)
	return !IsPlainPath(path) || strings.Contains(decoded, ";") || decodeEscapes(decoded) != decoded
}
