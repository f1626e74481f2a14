package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// ErrNoRoute means that no route matches the host and path. The status is 404.
var ErrNoRoute = errors.New("no route")

// MethodError means that routes match the host and path, but not the method. The status is 405, and
// Allow lists the methods for the Allow header.
type MethodError struct{ Allow []string }

func (e *MethodError) Error() string {
	return "method not allowed, methods of the routes for this path: " + strings.Join(e.Allow, ", ")
}

// Match is the part of a route that the router uses.
//
// A path consists of literals, parameters (":name", ":name(digits)") and "*". A parameter or "*" matches one non-empty
// segment. If "*" has text around it, as in "img-*.png", the segment must begin and end with that text.
// A trailing "/*" also matches the path before it and everything below. So "/users/:id/*" matches
// /users/1, /users/1/ and /users/1/a/b, but not /users.
//
// A route without methods matches every method except TRACE and CONNECT. GET includes HEAD, unless another route with
// the same path lists HEAD.
//
// Hosts can be names or "*.example.com" for all subdomains. Without hosts, the route matches every
// host. Case and port are ignored.
type Match struct {
	Paths   []string
	Methods []string
	Hosts   []string

	// IsVariant marks a route that also has [Conditions] on headers or query parameters. The router never selects such
	// a route. It selects the base route, which has the same paths, methods and hosts but no conditions. The caller
	// then switches to the variant if the request satisfies the variant's conditions.
	IsVariant bool
}

// Router finds the route of a request. It is immutable and safe for concurrent use.
type Router struct {
	hosts   map[string]*node // the trees for exact host names
	domains map[string]*node // the trees for wildcard hosts; the key for *.example.com is ".example.com"
	anyHost node             // the tree for routes without hosts
	methods []string         // all methods that routes accept, in the order of the Allow header
}

// routeRef refers to a route by its index plus one, so that the zero value means no route.
type routeRef int32

const noRoute routeRef = 0

func refTo(index int) routeRef { return routeRef(index + 1) }

func (r routeRef) index() int { return int(r - 1) }

// node is one path segment in the tree.
type node struct {
	children map[string]*node // the children for literal segments
	filtered []filteredChild  // the children for wildcards such as *.png or :id(digits), the most specific first
	param    *node            // the child that matches any non-empty segment
	exact    *methodTable     // the routes whose pattern ends here
	catchAll *methodTable     // the routes whose pattern ends here with /*
}

// New builds a router, which identifies each route by its index in routes. The error joins all problems.
// Each of them starts with "routes[i].path: ", "routes[i].methods" or "routes[i].hosts".
func New(routes []Match) (*Router, error) {
	r, filtered, err := build(routes)
	problems := append([]error{err}, findTies(routes, filtered)...)
	return r, errors.Join(problems...)
}

// build is like [New], but does not check for ties, which are equally specific patterns such as /a* and /*b. Only
// patterns with text around a * can tie. It returns those in filtered, for findTies.
func build(routes []Match) (r *Router, filtered []routePattern, err error) {
	r = &Router{
		hosts:   map[string]*node{},
		domains: map[string]*node{},
		methods: commonMethods(),
	}
	hasTextAroundStar := func(s segment) bool { return s.length() > 0 }

	var problems []error
	for i, route := range routes {
		patterns, err := parsePaths(i, route.Paths)
		err = errors.Join(err, checkMethods(i, route.Methods), checkHosts(i, route.Hosts))
		if err != nil {
			problems = append(problems, err)
			continue
		}
		if route.IsVariant {
			continue
		}

		for _, p := range patterns {
			problems = append(problems, r.add(route, p))
			if slices.ContainsFunc(p.segments, hasTextAroundStar) {
				filtered = append(filtered, p)
			}
		}

		for _, method := range route.Methods {
			if !slices.Contains(r.methods, method) {
				r.methods = append(r.methods, method)
			}
		}
	}

	r.anyHost.implyHead()
	for _, trees := range []map[string]*node{r.hosts, r.domains} {
		for _, tree := range trees {
			tree.implyHead()
		}
	}

	return r, filtered, errors.Join(problems...)
}

// parsePaths parses the paths of the route with the given index. The error joins the problems of all paths.
func parsePaths(route int, paths []string) (patterns []routePattern, err error) {
	if len(paths) == 0 {
		paths = []string{""} // report a missing path as an invalid one
	}

	for i, text := range paths {
		key := check.Element(fmt.Sprintf("routes[%d].path", route), i, len(paths))

		parsed, problem := parsePattern(text)
		if problem == nil {
			problem = checkEscapes(text)
		}
		if problem != nil {
			err = errors.Join(err, check.Errorf(key, "%w, got %q", problem, text))
		}

		patterns = append(patterns, routePattern{pattern: parsed, route: route, key: key, text: text})
	}
	return patterns, err
}

// add inserts one pattern of a route into the tree for each of the route's hosts. It returns an error if another route
// has an equivalent pattern for the same host and method.
func (r *Router) add(route Match, p routePattern) error {
	if len(route.Hosts) == 0 {
		conflict := r.anyHost.methodsOf(p.pattern).register(refTo(p.route), route.Methods)
		if conflict != nil {
			return check.Errorf(p.key, "must differ from the path of routes[%d] for the same method (%s), got %q%s",
				conflict.route.index(), conflict.method, p.text, conflict.advice())
		}
		return nil
	}

	var problems []error
	for _, host := range route.Hosts {
		conflict := r.hostTree(host).methodsOf(p.pattern).register(refTo(p.route), route.Methods)
		if conflict != nil {
			problems = append(problems, check.Errorf(p.key,
				"must differ from the path of routes[%d] for the same method (%s) and host (%s), got %q%s",
				conflict.route.index(), conflict.method, host, p.text, conflict.advice()))
		}
	}
	return errors.Join(problems...)
}

// hostTree returns the tree for a host such as api.example.com or *.example.com, creating it if necessary.
func (r *Router) hostTree(host string) *node {
	name := strings.ToLower(host)
	trees := r.hosts
	if domain, ok := strings.CutPrefix(name, "*"); ok {
		name = domain
		trees = r.domains
	}

	if trees[name] == nil {
		trees[name] = &node{}
	}
	return trees[name]
}

// methodsOf returns the method table for a pattern, creating the table and the nodes above it if necessary.
func (n *node) methodsOf(p pattern) *methodTable {
	for _, s := range p.segments {
		n = n.child(s)
	}

	table := &n.exact
	if p.catchAll {
		table = &n.catchAll
	}
	if *table == nil {
		*table = &methodTable{}
	}
	return *table
}

// child returns the child for a segment, creating it if necessary.
func (n *node) child(s segment) *node {
	if s.filter != (filter{}) {
		return n.filteredNode(s.filter)
	}

	if s.wild {
		if n.param == nil {
			n.param = &node{}
		}
		return n.param
	}

	if n.children == nil {
		n.children = make(map[string]*node)
	}
	if n.children[s.text] == nil {
		n.children[s.text] = &node{}
	}
	return n.children[s.text]
}

// implyHead makes each GET route in the tree accept HEAD too. It must run after all routes are added. Otherwise, a
// later route that lists HEAD would conflict with the GET route instead of taking precedence.
func (n *node) implyHead() {
	n.exact.implyHead()
	n.catchAll.implyHead()

	for _, next := range n.children {
		next.implyHead()
	}
	for _, next := range n.filtered {
		next.node.implyHead()
	}
	if n.param != nil {
		n.param.implyHead()
	}
}

// Match returns the index of the most specific route that matches the host, the canonical path and the method. Routes
// without the method are skipped: with POST /api/* and GET /api/users/*, a POST to /api/users/1 uses the first route.
// The error is [ErrNoRoute] or a *[MethodError]. Match allocates only if it fails.
func (r *Router) Match(method, host, path string) (int, error) {
	var stack [maxHost]byte
	hostName := r.appendHost(stack[:0], host)
	if route := r.find(hostName, path, method); route != noRoute {
		return route.index(), nil
	}

	// Choose between 404 and 405 by trying the other methods.
	var allow []string
	for _, other := range r.methods {
		if r.find(hostName, path, other) != noRoute {
			allow = append(allow, other)
		}
	}
	if len(allow) == 0 {
		return -1, ErrNoRoute
	}
	return -1, &MethodError{Allow: allow}
}

// Candidates returns the indexes of all routes that accept a request, the most specific first. The first one is the
// result of [Router.Match], and each of the others would get the request if those before it did not exist.
func (r *Router) Candidates(method, host, path string) (routes []int) {
	r.search(appendHost(nil, host), path, func(table *methodTable) bool {
		route := table.route(method)
		if route != noRoute && !slices.Contains(routes, route.index()) {
			routes = append(routes, route.index())
		}
		return false
	})
	return routes
}

// find returns the most specific route that accepts the request, or noRoute.
func (r *Router) find(host []byte, path, method string) (route routeRef) {
	r.search(host, path, func(table *methodTable) bool {
		route = table.route(method)
		return route != noRoute
	})
	return route
}

// search calls isFound with the method table of each pattern that matches the host and the path, the most specific
// pattern first. It stops as soon as isFound returns true.
func (r *Router) search(host []byte, path string, isFound func(*methodTable) bool) {
	rest, hasMore := strings.CutPrefix(path, "/")

	if len(host) > 0 && r.hosts[string(host)].search(rest, hasMore, isFound) {
		return
	}

	// For a.b.example.com, try *.b.example.com, then *.example.com, then *.com.
	for i := 0; i < len(host) && len(r.domains) > 0; i++ {
		if host[i] == '.' && r.domains[string(host[i:])].search(rest, hasMore, isFound) {
			return
		}
	}

	r.anyHost.search(rest, hasMore, isFound)
}

// search is like [Router.search], but for the tree below n, which may be nil. It reports whether isFound returned true.
//
// If hasMore is set, rest holds the remaining segments of the path, without the leading slash. It can still be empty,
// because a trailing slash is followed by an empty segment. The depth of the recursion is limited by the tree, not by
// the length of the path.
func (n *node) search(rest string, hasMore bool, isFound func(*methodTable) bool) bool {
	switch {
	case n == nil:
		return false
	case hasMore && n.searchChildren(rest, isFound):
		return true
	case !hasMore && n.exact != nil && isFound(n.exact):
		return true
	}
	return n.catchAll != nil && isFound(n.catchAll)
}

// searchChildren continues the search in each child that matches the first segment of rest, the most specific first.
func (n *node) searchChildren(rest string, isFound func(*methodTable) bool) bool {
	segment, after, hasMore := strings.Cut(rest, "/")

	if n.children[segment].search(after, hasMore, isFound) {
		return true
	}
	for i := range n.filtered {
		child := &n.filtered[i]
		if child.matches(segment) && child.node.search(after, hasMore, isFound) {
			return true
		}
	}
	return segment != "" && n.param.search(after, hasMore, isFound)
}
