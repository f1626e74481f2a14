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

// LenientRouter finds the routes that a request only just misses.
//
// Servers are less strict than [Router]. Some ignore the case, a trailing slash, path parameters (";a=b") or the
// method. Some decode escapes twice, and some run /a.php for /a.php/x. A client could use this to reach a protected
// path through an open route. For example, /ADMIN matches the route /* and not the route /admin, but the upstream may
// serve its admin page for it.
//
// Each way in which a server may interpret a path is called a reading of that path.
type LenientRouter struct {
	strict *Router

	// tree holds the normalized patterns, which are in lower case and have no trailing slash. Several patterns can
	// share a normalized form, so the tree's method tables stay empty and only serve as keys into entries.
	tree    *Router
	entries map[*methodTable][]entry

	twins map[int]bool // by route index; see HasTwin
}

// Difference is what keeps a request from matching a route.
type Difference uint8

// The differences that servers may ignore.
const (
	// BySpelling means that the path differs at most in case, slashes, path parameters or escapes.
	BySpelling Difference = iota
	// ByMethod means that the route accepts GET, but not the request's method.
	ByMethod
	// ByPathInfo means that the path continues after a file name (PATH_INFO, RFC 3875 section 4.1.5).
	ByPathInfo
)

// NearMiss is a route whose resource a server may serve for a request, even if the request does not match the route.
type NearMiss struct {
	Route   int    // the index of the route
	Pattern string // the route's path pattern, as written in the configuration
	By      Difference

	matcher *Router // a router whose only route is Pattern
}

// Covers reports whether m.Pattern matches every path that the given pattern matches.
func (m NearMiss) Covers(pattern string) bool {
	if strings.HasSuffix(pattern, "/*") && !strings.HasSuffix(m.Pattern, "/*") {
		return false
	}

	// Treat the pattern as a path. Its wildcards are then plain text, which only a wildcard in m.Pattern can match.
	return m.matches(pattern)
}

func (m NearMiss) matches(path string) bool {
	return m.matcher.find(nil, path, "GET") != noRoute
}

// entry is one pattern of a route.
type entry struct {
	NearMiss

	methods *methodTable
}

func (e entry) accepts(method string) bool { return e.methods.route(method) != noRoute }

// nearMiss is called for a request whose normalized path matches e. It reports whether the request is close enough to
// count as a near miss, and how it differs from the route.
func (e entry) nearMiss(method, path string) (NearMiss, bool) {
	miss := e.NearMiss
	switch {
	case !e.accepts(method) && !e.accepts("GET"):
		return miss, false // a route without GET protects only writing, and leaves reading public
	case miss.By == ByPathInfo:
		hasPathInfo := strings.Count(path, "/") > strings.Count(e.Pattern, "/")
		return miss, hasPathInfo
	case !e.accepts(method):
		miss.By = ByMethod
	}
	return miss, true
}

// fileExtension matches the extension in /index.php and /*.cgi, but not the ".0" in /v1.0.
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
		methods.register(refTo(i), route.Methods)
		methods.implyHead()

		for _, pattern := range route.Paths {
			matcher, _, _ := build([]Match{{Paths: []string{pattern}}})
			e := entry{
				NearMiss: NearMiss{Route: i, Pattern: pattern, matcher: matcher},
				methods:  methods,
			}
			l.add(route.Hosts, pattern, e)

			// A server may run /a.php for any path below it.
			if fileExtension.MatchString(pattern) {
				e.By = ByPathInfo
				l.add(route.Hosts, pattern+"/*", e)
			}
		}
	}
	return l
}

// add files e under the normalized pattern for each host, and records any twins that it finds there.
func (l *LenientRouter) add(hosts []string, pattern string, e entry) {
	parsed, _ := parsePattern(pattern) // NewLenient requires valid routes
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

// HasTwin reports whether one of the route's patterns differs from another pattern only in case or in a trailing
// slash, as /faq and /FAQ/ do.
func (l *LenientRouter) HasTwin(route int) bool { return l.twins[route] }

// These limits bound the work for one request. A path has up to eight readings, which are checked before any rate limit
// applies, and HPACK lets a client repeat a long path by sending a single byte. A path that exceeds a limit counts as
// ambiguous.
const (
	maxSegments  = 128
	maxBytesRead = 16 << 10 // two readings of the longest path that nginx accepts
)

// ErrAmbiguous means that a server may read a path in a way that the routes do not allow for.
var ErrAmbiguous = errors.New("ambiguous path")

// Check calls check for each route that a server may take the request for, including the route that the request
// matches. The path must be canonical.
//
// It returns the first error from check. It returns [ErrAmbiguous] if the path is too expensive to check, or if servers
// disagree about its segments and one reading matches no route.
func (l *LenientRouter) Check(method, host, path string, check func(NearMiss) error) error {
	// Most paths have no path parameters, escapes, empty segments or dot segments.
	hasOneReading := !strings.ContainsAny(path, ";%") && !strings.Contains(path, "//") && !strings.Contains(path, "/.")
	if hasOneReading {
		return l.CheckAsWritten(method, host, path, check)
	}

	bytesRead := 0
	for round, decoded := range decodings(path) {
		segments := strings.Count(decoded, "/") + strings.Count(decoded, `\`)
		if segments > maxSegments {
			return ErrAmbiguous
		}

		for _, reading := range readings(decoded) {
			bytesRead += len(path)
			if bytesRead > maxBytesRead {
				return ErrAmbiguous
			}

			// Patterns are written with escapes, so a decoded path must be escaped again to match them.
			if round > 0 {
				reading = escapePath(reading)
			}

			hasRoute, err := l.checkReading(method, host, reading, check)
			if err != nil {
				return err
			}
			if !hasRoute && hasOtherSegments(path) {
				return ErrAmbiguous // the reading may lead to something that no route is meant to expose
			}
		}
	}
	return nil
}

// CheckAsWritten is like [LenientRouter.Check], but for a server that neither decodes nor cleans the path.
func (l *LenientRouter) CheckAsWritten(method, host, path string, check func(NearMiss) error) error {
	_, err := l.checkReading(method, host, path, check)
	return err
}

// checkReading calls check for the routes that accept one reading of a path. It also calls check for more specific
// routes that the reading misses only by [ByMethod] or [ByPathInfo]. It reports whether any route accepts the reading.
func (l *LenientRouter) checkReading(
	method, host, reading string, check func(NearMiss) error,
) (hasRoute bool, err error) {
	var stack [maxHost]byte
	hostName := appendHost(stack[:0], host)
	normalized := normalize(reading)

	isMatch := func(e entry) bool { return e.By == BySpelling && e.accepts(method) }
	isExactMatch := func(e entry) bool {
		return isMatch(e) && e.matches(reading) && l.strict.find(hostName, reading, method) == refTo(e.Route)
	}

	l.tree.search(hostName, normalized, func(table *methodTable) bool {
		entries := l.entries[table]
		hasRoute = slices.ContainsFunc(entries, isMatch)

		// If there are routes for both /faq and /FAQ, a request for exactly one of them is no near miss for the other.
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

// decodings yields the path itself as round 0, and then the result of each further round of percent-decoding.
// It stops when decoding changes nothing.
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

// SameLocation reports whether two patterns differ only in case, a trailing slash or a trailing /*, as /a, /A/ and /a/*
// do. One such path often redirects to the other.
func SameLocation(a, b string) bool {
	base := func(pattern string) string { return strings.TrimSuffix(strings.TrimSuffix(pattern, "/*"), "/") }
	return strings.EqualFold(base(a), base(b))
}

// normalize removes the differences that lenient servers ignore: case and a trailing slash.
func normalize(path string) string {
	if len(path) > 1 {
		path = strings.TrimSuffix(path, "/")
	}
	return lowerCase(path)
}

// normalized is like [normalize], but for a pattern.
func (p pattern) normalized() pattern {
	out := pattern{catchAll: p.catchAll}
	for i, s := range p.segments {
		if i > 0 && s == (segment{}) {
			break // only a trailing slash leaves an empty segment
		}

		s.text = lowerCase(s.text)
		s.prefix = lowerCase(s.prefix)
		s.suffix = lowerCase(s.suffix)
		out.segments = append(out.segments, s)
	}
	return out
}

// readings returns the paths that servers may read in a path, without decoding it further.
//
// A path that contains "//" has a second reading, because some servers parse the path as a URL, in which a host follows
// "//". For example, new URL(request.url, base) in Node.js reads //x/admin as /admin. The "//" need not be at the
// start, because the gateway may strip the prefix before it.
func readings(decoded string) []string {
	decoded = strings.ReplaceAll(decoded, `\`, "/")
	list := []string{readSegments(decoded)}

	if i := strings.Index(decoded, "//"); i >= 0 {
		hostAndPath := strings.TrimLeft(decoded[i:], "/")
		_, afterHost, _ := strings.Cut(hostAndPath, "/")
		list = append(list, readSegments(decoded[:i]+"/"+afterHost))
	}
	return list
}

// readSegments returns the path as seen by a server that removes path parameters and resolves dot segments and empty
// segments. For example, it reads /a;x=1//./b as /a/b.
func readSegments(decoded string) string {
	segments := strings.Split(decoded, "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, ";")
	}
	clean := path.Clean(strings.Join(segments, "/"))

	// Restore the trailing slash, which path.Clean removes.
	last := segments[len(segments)-1]
	isDirectory := last == "" || last == "." || last == ".."
	if isDirectory && clean != "/" {
		clean += "/"
	}
	return clean
}

// escapePath escapes only the bytes that a path cannot contain. Package url would also escape parentheses, which
// patterns can contain.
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
			i += 2 // canonical escapes are in upper case
		} else if 'A' <= out[i] && out[i] <= 'Z' {
			out[i] += 'a' - 'A'
		}
	}
	return string(out)
}

// HasSecondReading reports whether some servers read a canonical path as a different path, regardless of the routes.
// That is the case if it has empty or dot segments, escaped slashes, path parameters, or escapes that can be decoded
// twice.
func HasSecondReading(path string) bool {
	decoded := reqvalue.DecodeEscapes(path)
	return !IsPlainPath(path) || strings.Contains(decoded, ";") || reqvalue.DecodeEscapes(decoded) != decoded
}
