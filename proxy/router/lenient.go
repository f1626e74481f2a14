package router

import (
	"cmp"
	"errors"
	"iter"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
)

// LenientRouter finds the routes that a request does not match, but whose resource the upstream may serve for it
// anyway. The caller can then keep the request from bypassing the rules of those routes.
//
// Servers are less strict than [Router]. Some ignore the case, a trailing slash, matrix parameters (the ";a=b" in
// /x;a=b) or the method. Some decode escapes twice, run /a.php for /a.php/x, or serve /a for /a.json. A client could
// use this to reach a protected path through an open route. For example, /ADMIN matches the route /* and not the route
// /admin, but the upstream may serve its admin page for it.
//
// Each way in which a server may interpret a path is called a reading of that path.
type LenientRouter struct {
	strict *Router

	// tree holds the normalized patterns, which are in lower case and have no trailing slash. Several routes can have
	// the same normalized pattern, but a method table has room for only one route per method. So the tree's tables stay
	// empty, and entries lists the routes for each table.
	tree    *Router
	entries map[*methodTable][]entry

	twins map[int]bool // by route index; see HasTwin
}

// Difference is what keeps a request from matching a route.
type Difference uint8

// The differences that servers may ignore.
const (
	// BySpelling means that the path differs at most in case, slashes, matrix parameters (";a=b") or escapes.
	BySpelling Difference = iota
	// ByMethod means that the route accepts GET, but not the request's method.
	ByMethod
	// ByPathInfo means that the path continues after a file name (PATH_INFO, RFC 3875 section 4.1.5).
	ByPathInfo
	// BySuffix means that the path ends in a suffix such as ".json". Rails and Django REST framework take any suffix
	// for the format of the same resource.
	BySuffix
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

// matches reports whether m.Pattern matches a path. The only route of m.matcher has neither hosts nor methods, so any
// host and method would do for the lookup.
func (m NearMiss) matches(path string) bool {
	return m.matcher.find(nil, path, "GET") != noRoute
}

// entry is one path pattern of a route in the lenient tree. It holds the NearMiss to report for that pattern, and the
// methods that the route accepts.
type entry struct {
	NearMiss

	methods   *methodTable
	namesFile bool // see [fileName]
}

func (e entry) accepts(method string) bool { return e.methods.route(method) != noRoute }

// nearMiss reports whether a server may serve the resource of e's route for a request, and how the request differs from
// the route. The path must be normalized, and must match e in the lenient tree.
func (e entry) nearMiss(method, path string) (NearMiss, bool) {
	miss := e.NearMiss
	switch {
	case !e.accepts(method) && !e.accepts("GET"):
		// The route is only for other methods, such as POST. A server may treat an unexpected method as GET, but that
		// does not reach what this route protects.
		return miss, false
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

// fileName matches a pattern whose last segment spells out a name and its suffix, as /app.js and /app.*.js do. Its
// route is meant for that file, and not for the resource /app. /*.js and /app.* also match that resource's formats.
var fileName = regexp.MustCompile(`/([^/*:][^/*]*)?\.[^/]*[^/*]/?$`)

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
				Route:     i,
				Pattern:   pattern,
				matcher:   matcher,
				methods:   methods,
				namesFile: fileName.MatchString(pattern),
			}
			l.add(route.Hosts, pattern, e)

			// If the pattern names a file, also add the paths below it, because a server may run /a.php for /a.php/x.
			if fileExtension.MatchString(pattern) {
				e.By = ByPathInfo
				l.add(route.Hosts, pattern+"/*", e)
			}
		}
	}
	return l
}

// add inserts e into the tree of each host, under the normalized form of pattern. If another entry there differs only
// in case or a trailing slash, it marks both routes for [LenientRouter.HasTwin].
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

// These limits bound the CPU time that [LenientRouter.Check] spends on one request. It looks up as many as twelve
// readings of a path, each also with two [stems], and does so before any rate limit applies. Such requests are cheap to
// send, because HPACK lets a client repeat a long path with a single byte. If a path exceeds a limit, Check returns
// [ErrAmbiguous].
const (
	maxSegments  = 128
	maxBytesRead = 16 << 10 // summed over all [readings]; twice the longest path that nginx accepts
)

// ErrAmbiguous means that the gateway cannot tell which resource the upstream would serve for a path. See
// [LenientRouter.Check].
var ErrAmbiguous = errors.New("ambiguous path")

// ErrSkipRoute is what the function passed to [LenientRouter.Check] returns to accept a near miss, but to be asked
// about the less specific routes too. A server may ignore only some of the differences. For example, //admin/LOGO is a
// near miss of a public /admin/logo, but if the server respects case, the path belongs to /admin/*.
var ErrSkipRoute = errors.New("skip this route")

// Check calls check for each route whose resource the upstream may serve for the request, including the route that the
// request matches. To find them, it looks up each reading of the path, which is one way in which a server may decode
// and clean it. The path must be canonical.
//
// It returns the first error from check. It returns [ErrAmbiguous] if the path is too expensive to check, or if it
// contains "//", "%2F" or "%5C" and one of its readings matches no route.
func (l *LenientRouter) Check(method, host, path string, check func(NearMiss) error) error {
	if hasOneReading(path) {
		return l.CheckAsWritten(method, host, path, check)
	}

	bytesRead := 0
	for round, decoded := range decodings(path) {
		segments := strings.Count(decoded, "/") + strings.Count(decoded, `\`)
		if segments > maxSegments {
			return ErrAmbiguous
		}

		// Patterns are written with escapes, so a decoded path must be escaped again to match them.
		asInPatterns := func(reading string) string {
			if round == 0 {
				return reading
			}
			return escapePath(reading)
		}

		for _, reading := range readings(decoded) {
			bytesRead += len(path)
			if bytesRead > maxBytesRead {
				return ErrAmbiguous
			}

			hasRoute, err := l.checkReading(method, host, asInPatterns(reading), check)
			if err != nil {
				return err
			}
			if !hasRoute && hasAmbiguousSlash(path) {
				// The upstream may resolve the path to a resource outside all routes, which is not meant to be exposed.
				return ErrAmbiguous
			}
		}

		// Rails and Django keep ";", "\" and dot segments, so /;//admin is one of their paths /:locale/admin.
		if strings.ContainsAny(decoded, `;\`) || strings.Contains(decoded, "/.") {
			if err := l.CheckAsWritten(method, host, asInPatterns(mergeSlashes(decoded)), check); err != nil {
				return err
			}
		}
	}
	return nil
}

// hasOneReading reports whether a path contains no ";", no percent-escape, no empty segment and no dot segment, as most
// do. Decoding and cleaning do not change such a path, so one lookup is enough.
func hasOneReading(path string) bool {
	var previous byte
	for _, c := range []byte(path) {
		if c == ';' || c == '%' || (previous == '/' && (c == '/' || c == '.')) {
			return false
		}
		previous = c
	}
	return true
}

// mergeSlashes replaces each run of slashes with one.
func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// CheckAsWritten is like [LenientRouter.Check], but for a server that neither decodes nor cleans the path.
func (l *LenientRouter) CheckAsWritten(method, host, path string, check func(NearMiss) error) error {
	_, err := l.checkReading(method, host, path, check)
	return err
}

// checkReading calls check for the routes of one reading of a path (one way in which a server may interpret it), and
// then for the routes that the reading misses by its suffix. It reports whether a route matches the reading.
func (l *LenientRouter) checkReading(
	method, host, reading string, check func(NearMiss) error,
) (hasRoute bool, err error) {
	found, err := l.lookUp(method, host, reading, check)
	if err != nil || found.hasOwnRoute {
		return found.hasRoute, err
	}

	checkStem := func(miss NearMiss) error {
		// A public /acme/* wins over the guard /:tenant/admin for /acme/admin, and so it does for /acme/admin.json.
		if miss.matches(reading) {
			return nil
		}

		// Go on after a harmless route. Beside a public /users, Django serves the guarded /users/ for /users.json.
		miss.By = BySuffix
		return cmp.Or(check(miss), ErrSkipRoute)
	}
	for stem := range stems(reading) {
		if _, err := l.lookUp(method, host, stem, checkStem); err != nil {
			return found.hasRoute, err
		}
	}
	return found.hasRoute, nil
}

// stems yields a path without the suffix of its last segment, if that has a dot. Rails and Django REST framework cut at
// the last dot, and Spring before 5.3 at the first. So /a/b.c.d has the stems /a/b.c and /a/b.
func stems(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		segmentStart := strings.LastIndexByte(strings.TrimSuffix(path, "/"), '/') + 1
		segment := path[segmentStart:]

		first := strings.IndexByte(segment, '.')
		if first < 0 || !yield(path[:segmentStart+first]) {
			return
		}
		if last := strings.LastIndexByte(segment, '.'); last > first {
			yield(path[:segmentStart+last])
		}
	}
}

// lookUpResult is what [LenientRouter.lookUp] has found for a path.
type lookUpResult struct {
	hasRoute    bool // a route accepts the path and the method
	hasOwnRoute bool // check has accepted such a route, and its pattern names the file; see [fileName]
}

// lookUp looks up a path, ignoring case and a trailing slash. It visits the matching patterns, the most specific first,
// and calls check for their routes. It stops after the first pattern with a route that accepts the request. The routes
// before that are the ones that the request misses by [ByMethod] or [ByPathInfo], or for which check returns
// [ErrSkipRoute].
func (l *LenientRouter) lookUp(
	method, host, reading string, check func(NearMiss) error,
) (found lookUpResult, err error) {
	var stack [maxHost]byte
	hostName := l.strict.appendHost(stack[:0], host)
	normalized := normalize(reading)

	isMatch := func(e entry) bool { return e.By == BySpelling && e.accepts(method) }
	isExactMatch := func(e entry) bool {
		return isMatch(e) && e.matches(reading) && l.strict.find(hostName, reading, method) == refTo(e.Route)
	}

	l.tree.search(hostName, normalized, func(table *methodTable) bool {
		entries := l.entries[table]
		found.hasRoute = found.hasRoute || slices.ContainsFunc(entries, isMatch)

		// If /faq and /FAQ both have a route, the upstream evidently tells them apart. So if the request matches one of
		// them exactly, check only that one.
		if len(entries) > 1 {
			if i := slices.IndexFunc(entries, isExactMatch); i >= 0 {
				if result := check(entries[i].NearMiss); !errors.Is(result, ErrSkipRoute) {
					found.hasOwnRoute = entries[i].namesFile
					err = result
					return true
				}
			}
		}

		isAccepted := false
		for _, e := range entries {
			miss, ok := e.nearMiss(method, normalized)
			if !ok {
				continue
			}

			switch result := check(miss); {
			case result == nil && isMatch(e):
				isAccepted = true
				found.hasOwnRoute = e.namesFile
			case result != nil && !errors.Is(result, ErrSkipRoute):
				err = result
				return true
			}
		}
		return isAccepted
	})
	return found, err
}

// maxDecodings is how many times a path is assumed to be percent-decoded at most, by the servers behind the gateway.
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

// readings returns the one or two paths to which servers may resolve a percent-decoded path. It treats backslashes as
// slashes, and cleans each result with cleanPath.
//
// A path that contains "//" has a second reading, because some servers parse the path as a URL, in which a host follows
// "//". For example, new URL(request.url, base) in Node.js reads //x/admin as /admin. The "//" need not be at the
// start, because the gateway may strip the prefix before it.
func readings(decoded string) []string {
	decoded = strings.ReplaceAll(decoded, `\`, "/")
	list := []string{cleanPath(decoded)}

	if i := strings.Index(decoded, "//"); i >= 0 {
		hostAndPath := strings.TrimLeft(decoded[i:], "/")
		_, afterHost, _ := strings.Cut(hostAndPath, "/")
		list = append(list, cleanPath(decoded[:i]+"/"+afterHost))
	}
	return list
}

// cleanPath returns the path as seen by a server that removes matrix parameters (";x=1") and resolves dot segments
// and empty segments. For example, it reads /a;x=1//./b as /a/b.
func cleanPath(decoded string) string {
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

// escapePath percent-encodes a decoded path, so that it can be compared with patterns. It escapes only the bytes that a
// path cannot contain. Package url would also escape parentheses, and the result would not match a pattern with "(".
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

// HasSecondReading reports whether some servers interpret a canonical path as a different path, regardless of the
// routes. That is the case if it has empty or dot segments, escaped slashes, matrix parameters (";a=b"), or escapes
// that can be decoded twice, such as %2561.
func HasSecondReading(path string) bool {
	decoded := reqvalue.DecodeEscapes(path)
	return !IsPlainPath(path) || strings.Contains(decoded, ";") || reqvalue.DecodeEscapes(decoded) != decoded
}

// MayTraverse reports whether some servers may find a ".." segment in a canonical path, as in /a/%252e%252e/b.
func MayTraverse(path string) bool {
	for _, decoded := range decodings(path) {
		if strings.Contains(decoded, "/..") || strings.Contains(decoded, `\..`) {
			return true
		}
	}
	return false
}
