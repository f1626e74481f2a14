package router

import (
	"errors"
	"iter"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// LenientRouter finds the routes that a request only just misses. Servers are less strict than the router. Some ignore
// the case, a slash at the end, path parameters (";a=b") or the method, some decode escapes twice, and some run /a.php
// for /a.php/x. A client could then reach a protected path through an open route.
type LenientRouter struct {
	strict *Router
	// tree has the patterns in lower case and without a slash at the end. Several can then be equal, so its tables are
	// empty, and only serve as the keys of entries.
	tree    *Router
	entries map[*methodTable][]entry
	twins   map[int]bool // see HasTwin
}

// Difference is what keeps a request from matching a route.
type Difference uint8

// The differences that servers may ignore.
const (
	BySpelling Difference = iota // at most the case, slashes, path parameters or escapes
	ByMethod                     // the method, and the route has GET
	ByPathInfo                   // what follows a file name (PATH_INFO, RFC 3875 section 4.1.5)
)

// NearMiss is a route for which a server may take a request.
type NearMiss struct {
	Route   int
	Pattern string // as it is written
	By      Difference

	matcher *Router // has only Pattern
}

// Covers reports whether the pattern of m matches all paths of another pattern.
func (m NearMiss) Covers(pattern string) bool {
	if strings.HasSuffix(pattern, "/*") && !strings.HasSuffix(m.Pattern, "/*") {
		return false
	}
	return m.matches(pattern) // a wildcard, read as text, matches only a wildcard
}

func (m NearMiss) matches(path string) bool {
	return m.matcher.find(nil, path, "GET") != 0
}

// entry is one pattern of a route.
type entry struct {
	NearMiss

	methods *methodTable
}

func (e entry) accepts(method string) bool { return e.methods.route(method) != 0 }

// nearMiss reports whether a request whose normalized path has led to e is close enough to its route, and how it differs.
func (e entry) nearMiss(method, path string) (NearMiss, bool) {
	miss := e.NearMiss
	switch {
	case !e.accepts(method) && !e.accepts("GET"):
		return miss, false // reading is public, and only writing is protected
	case miss.By == ByPathInfo:
		hasPathInfo := strings.Count(path, "/") > strings.Count(e.Pattern, "/")
		return miss, hasPathInfo
	case !e.accepts(method):
		miss.By = ByMethod
	}
	return miss, true
}

// fileExtension matches the end of /index.php and /*.cgi, but not of /v1.0.
var fileExtension = regexp.MustCompile(`\.[A-Za-z][^/]*$`)

// NewLenient builds a LenientRouter from valid routes.
func NewLenient(routes []Match) *LenientRouter {
	l := &LenientRouter{entries: map[*methodTable][]entry{}, twins: map[int]bool{}}
	l.strict, _, _ = build(routes)
	l.tree, _, _ = build(nil)

	for i, route := range routes {
		if route.IsVariant {
			continue
		}
		methods := &methodTable{}
		methods.register(int32(i+1), route.Methods)
		methods.implyHead()

		for _, pattern := range route.Paths {
			matcher, _, _ := build([]Match{{Paths: []string{pattern}}})
			e := entry{NearMiss{Route: i, Pattern: pattern, matcher: matcher}, methods}
			l.add(route.Hosts, pattern, e)

			if fileExtension.MatchString(pattern) {
				e.By = ByPathInfo
				l.add(route.Hosts, pattern+"/*", e)
			}
		}
	}
	return l
}

func (l *LenientRouter) add(hosts []string, pattern string, e entry) {
	parsed, _ := parsePattern(pattern) // it is valid
	parsed = parsed.normalized()

	var trees []*node
	for _, host := range hosts {
		trees = append(trees, l.tree.hostTree(host))
	}
	if len(hosts) == 0 {
		trees = append(trees, &l.tree.anyHost)
	}

	for _, tree := range trees {
		table := tree.methodsOf(parsed)
		for _, other := range l.entries[table] {
			if other.Pattern != e.Pattern && normalize(other.Pattern) == normalize(e.Pattern) {
				l.twins[other.Route] = true
				l.twins[e.Route] = true
			}
		}
		l.entries[table] = append(l.entries[table], e)
	}
}

// HasTwin reports whether a pattern of a route differs from another pattern only in case, or in a slash at the end.
func (l *LenientRouter) HasTwin(route int) bool { return l.twins[route] }

// A path is read in up to eight ways before any rate limit applies, and HPACK lets a client repeat a long one for a
// single byte. So a path that needs more work than this counts as ambiguous.
const (
	maxSegments  = 128
	maxBytesRead = 16 << 10 // two readings of the longest path that nginx accepts
)

// ErrAmbiguous means that a server may read a path in a way that the routes do not allow for.
var ErrAmbiguous = errors.New("ambiguous path")

// Check calls check for each route for which a server may take a request with a canonical path, including the route that
// it matches. It returns the first error of check, or [ErrAmbiguous].
func (l *LenientRouter) Check(method, host, path string, check func(NearMiss) error) error {
	if !strings.ContainsAny(path, ";%") && !strings.Contains(path, "//") && !strings.Contains(path, "/.") {
		return l.CheckAsWritten(method, host, path, check)
	}

	bytesRead := 0
	for i, decoded := range decodings(path) {
		if strings.Count(decoded, "/")+strings.Count(decoded, `\`) > maxSegments {
			return ErrAmbiguous
		}

		for _, reading := range readings(decoded) {
			bytesRead += len(path)
			if bytesRead > maxBytesRead {
				return ErrAmbiguous
			}

			if i > 0 {
				reading = escapePath(reading)
			}
			hasRoute, err := l.checkReading(method, host, reading, check)
			if err != nil {
				return err
			}
			if !hasRoute && hasOtherSegments(path) {
				return ErrAmbiguous // it may lead to something that no route is meant for
			}
		}
	}
	return nil
}

// CheckAsWritten is Check for a server that neither decodes nor cleans the path.
func (l *LenientRouter) CheckAsWritten(method, host, path string, check func(NearMiss) error) error {
	_, err := l.checkReading(method, host, path, check)
	return err
}

// checkReading calls check for the routes that accept one reading of a path, and for the more specific routes that the
// reading misses only by its method or by what follows a file name.
func (l *LenientRouter) checkReading(method, host, reading string, check func(NearMiss) error) (hasRoute bool, err error) {
	var stack [maxHost]byte
	name := appendHost(stack[:0], host)
	normalized := normalize(reading)

	isMatch := func(e entry) bool { return e.By == BySpelling && e.accepts(method) }
	isExactMatch := func(e entry) bool {
		return isMatch(e) && e.matches(reading) && l.strict.find(name, reading, method) == int32(e.Route+1)
	}

	l.tree.search(name, normalized, func(table *methodTable) bool {
		entries := l.entries[table]
		hasRoute = slices.ContainsFunc(entries, isMatch)

		// If there are routes for both /faq and /FAQ, each of them has its own spelling to itself.
		if len(entries) > 1 {
			if i := slices.IndexFunc(entries, isExactMatch); i >= 0 {
				entries = entries[i : i+1]
			}
		}

		for _, e := range entries {
			if miss, ok := e.nearMiss(method, normalized); ok && err == nil {
				err = check(miss)
			}
		}
		return hasRoute || err != nil
	})
	return hasRoute, err
}

// maxDecodings is how often a chain of servers may percent-decode a path.
const maxDecodings = 3

// decodings yields a path with the number 0, and then what each round of percent-decoding makes of it.
func decodings(path string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for round := range maxDecodings + 1 {
			if !yield(round, path) {
				return
			}

			decoded := reqvalue.DecodeEscapes(path)
			if decoded == path {
				return
			}
			path = decoded
		}
	}
}

// SameLocation reports whether two patterns differ only in their case, or in what is below the same path: /a, /a/ and
// /a/*. One often redirects to the other.
func SameLocation(a, b string) bool {
	base := func(pattern string) string { return strings.TrimSuffix(strings.TrimSuffix(pattern, "/*"), "/") }
	return strings.EqualFold(base(a), base(b))
}

// normalize removes from a path what lenient servers ignore: the case, and a slash at the end.
func normalize(path string) string {
	if len(path) > 1 {
		path = strings.TrimSuffix(path, "/")
	}
	return lowerCase(path)
}

// normalized is [normalize] for a pattern.
func (p pattern) normalized() pattern {
	out := pattern{catchAll: p.catchAll}
	for i, s := range p.segments {
		if i > 0 && s == (segment{}) {
			break // only a slash at the end leaves an empty segment
		}
		s.text = lowerCase(s.text)
		s.prefix = lowerCase(s.prefix)
		s.suffix = lowerCase(s.suffix)
		out.segments = append(out.segments, s)
	}
	return out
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

	last := segments[len(segments)-1]
	isDirectory := last == "" || last == "." || last == ".."
	if isDirectory && clean != "/" {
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
