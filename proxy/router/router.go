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
// Allow is the value of the Allow header.
type MethodError struct{ Allow []string }

func (e *MethodError) Error() string {
	return "method not allowed, methods of the routes for this path: " + strings.Join(e.Allow, ", ")
}

// Match is the part of a route that the router uses.
//
// A path consists of literals, parameters (":name", ":name(digits)") and "*", which match one non-empty segment. Text
// before or after "*" must be at the beginning or end of that segment.
// A trailing "/*" also matches the path before it and everything below. So "/users/:id/*" matches
// /users/1, /users/1/ and /users/1/a/b, but not /users.
//
// Without methods, the route matches all except TRACE and CONNECT. GET includes HEAD unless another route with the same
// path has it.
//
// Hosts can be names or "*.example.com" for all subdomains. Without hosts, the route matches every
// host. Case and port are ignored.
type Match struct {
	Paths   []string
	Methods []string
	Hosts   []string
	// IsVariant means that the router never selects the route. It has conditions, and the caller uses it instead
	// of its base route, which has the same paths, methods and hosts.
	IsVariant bool
}

// Router finds the route of a request. It is immutable and safe for concurrent use.
type Router struct {
	hosts   map[string]*node // by exact name
	domains map[string]*node // by the part after the star of *.example.com
	anyHost node
	methods []string // all methods that routes accept, in the order of the Allow header
}

// node is one path segment in the tree. exact holds the routes that end here, and catchAll the routes that end here
// with /*.
type node struct {
	children map[string]*node
	filtered []filteredChild // the most specific first
	param    *node           // matches any segment
	exact    *methodTable
	catchAll *methodTable
}

// New builds a router. Route numbers are the indexes in the list. It returns all problems joined.
// Each starts with "routes[i].path: ", "routes[i].methods" or "routes[i].hosts".
func New(routes []Match) (*Router, error) {
	r, filtered, err := build(routes)
	return r, errors.Join(append([]error{err}, findTies(routes, filtered)...)...)
}

// build is [New] without the check for ties. It also returns the patterns that have text around a *.
func build(routes []Match) (r *Router, filtered []routePattern, err error) {
	r = &Router{hosts: map[string]*node{}, domains: map[string]*node{}, methods: commonMethods()}
	var problems []error
	for i, m := range routes {
		patterns, err := parsePaths(i, m.Paths)
		if err = errors.Join(err, checkMethods(i, m.Methods), checkHosts(i, m.Hosts)); err != nil {
			problems = append(problems, err)
			continue
		}
		if m.IsVariant {
			continue
		}
		for _, p := range patterns {
			problems = append(problems, r.add(m, p))
			if slices.ContainsFunc(p.segments, func(s segment) bool { return s.length() > 0 }) {
				filtered = append(filtered, p)
			}
		}
		for _, method := range m.Methods {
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

func parsePaths(route int, paths []string) (patterns []routePattern, err error) {
	if len(paths) == 0 {
		paths = []string{""} // for the error
	}
	for j, text := range paths {
		key := check.Element(fmt.Sprintf("routes[%d].path", route), j, len(paths))
		p, invalid := parsePattern(text)
		if invalid == nil {
			invalid = checkEscapes(text)
		}
		if invalid != nil {
			err = errors.Join(err, check.Errorf(key, "%w, got %q", invalid, text))
		}
		patterns = append(patterns, routePattern{p, route, key, text})
	}
	return patterns, err
}

func (r *Router) add(m Match, p routePattern) error {
	if len(m.Hosts) == 0 {
		if conflict := r.anyHost.methodsOf(p.pattern).register(int32(p.route+1), m.Methods); conflict != nil {
			return check.Errorf(p.key, "must differ from the path of routes[%d] for the same method (%s), got %q%s",
				conflict.route-1, conflict.method, p.text, conflict.advice())
		}
		return nil
	}
	var problems []error
	for _, host := range m.Hosts {
		if conflict := r.hostTree(host).methodsOf(p.pattern).register(int32(p.route+1), m.Methods); conflict != nil {
			problems = append(problems, check.Errorf(p.key,
				"must differ from the path of routes[%d] for the same method (%s) and host (%s), got %q%s",
				conflict.route-1, conflict.method, host, p.text, conflict.advice()))
		}
	}
	return errors.Join(problems...)
}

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

// methodsOf returns the method table of a pattern. It creates missing nodes.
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

// implyHead adds HEAD to GET routes. It runs last, so that explicit HEAD routes win.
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
	name := appendHost(stack[:0], host)
	if route := r.find(name, path, method); route != 0 {
		return int(route - 1), nil
	}
	var allow []string
	for _, other := range r.methods {
		if r.find(name, path, other) != 0 {
			allow = append(allow, other)
		}
	}
	if len(allow) == 0 {
		return -1, ErrNoRoute
	}
	return -1, &MethodError{Allow: allow}
}

// find returns the most specific route of the method, as its index plus 1, or 0.
func (r *Router) find(host []byte, path, method string) (route int32) {
	r.search(host, path, func(table *methodTable) bool {
		route = table.route(method)
		return route != 0
	})
	return route
}

// search visits the patterns that match the host and the path, the most specific one first. It stops as soon as
// isFound returns true.
func (r *Router) search(host []byte, path string, isFound func(*methodTable) bool) {
	rest, more := strings.CutPrefix(path, "/")

	if r.hosts[string(host)].search(rest, more, isFound) {
		return
	}
	for i := 0; i < len(host) && len(r.domains) > 0; i++ {
		if host[i] == '.' && r.domains[string(host[i:])].search(rest, more, isFound) {
			return
		}
	}
	r.anyHost.search(rest, more, isFound)
}

// search is [Router.search] for one tree, which can be nil. It reports whether isFound has returned true. Its depth is
// limited by the tree, not by the length of the path.
func (n *node) search(rest string, more bool, isFound func(*methodTable) bool) bool {
	switch {
	case n == nil:
		return false
	case more && n.searchChildren(rest, isFound):
		return true
	case !more && n.exact != nil && isFound(n.exact):
		return true
	}
	return n.catchAll != nil && isFound(n.catchAll)
}

func (n *node) searchChildren(rest string, isFound func(*methodTable) bool) bool {
	segment, after, deeper := strings.Cut(rest, "/")

	if n.children[segment].search(after, deeper, isFound) {
		return true
	}
	for i := range n.filtered {
		next := &n.filtered[i]
		if next.matches(segment) && next.node.search(after, deeper, isFound) {
			return true
		}
	}
	return segment != "" && n.param.search(after, deeper, isFound)
}
