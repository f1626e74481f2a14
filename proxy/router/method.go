package router

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// commonMethods returns the usual HTTP methods, in the order in which the Allow header lists them.
func commonMethods() []string {
	return []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
}

// mustBeNamed reports whether a route accepts a method only if its methods setting lists it. A route without that
// setting accepts neither TRACE, which would echo the headers that the gateway adds for the upstream, nor CONNECT,
// which requests a tunnel.
func mustBeNamed(method string) bool { return method == "TRACE" || method == "CONNECT" }

// checkMethods validates the methods of the route with the given index.
func checkMethods(route int, methods []string) error {
	var problems []error
	for i, method := range methods {
		if err := CheckMethod(method); err != nil {
			key := fmt.Sprintf("routes[%d].methods[%d]", route, i)
			problems = append(problems, check.Errorf(key, "%w", err))
		}
	}
	return errors.Join(problems...)
}

// CheckMethod returns an error if no request can have this method.
func CheckMethod(method string) error {
	if !httptoken.IsMethod(method) {
		return fmt.Errorf("must be a method such as GET or PROPFIND, got %q", method)
	}
	return nil
}

// methodTable holds the routes of one pattern, by method.
type methodTable struct {
	named  map[string]routeRef
	others routeRef // the route that lists no methods; it gets the ones that are not in named
}

// route returns the route that accepts the method, or noRoute. The table may be nil.
func (m *methodTable) route(method string) routeRef {
	if m == nil {
		return noRoute
	}
	if route := m.named[method]; route != noRoute || mustBeNamed(method) {
		return route
	}
	return m.others
}

// conflict describes a method that another route has already registered.
type conflict struct {
	route  routeRef
	method string
}

// advice returns a hint to append to the error message, or "" if there is none.
func (c *conflict) advice() string {
	if c.method != "OPTIONS" {
		return ""
	}
	return "; to give CORS preflights their own route, list the methods of both routes, with OPTIONS in only one"
}

// register adds a route for the given methods. If there are none, the route accepts all methods except TRACE and
// CONNECT. If another route already accepts one of the methods, register returns that conflict, and otherwise nil.
func (m *methodTable) register(route routeRef, methods []string) *conflict {
	if len(methods) == 0 {
		candidates := append(commonMethods(), slices.Sorted(maps.Keys(m.named))...)
		for _, method := range candidates {
			other := m.route(method)
			if other != noRoute && other != route && !mustBeNamed(method) {
				return &conflict{route: other, method: method}
			}
		}

		m.others = route
		return nil
	}

	if m.named == nil {
		m.named = map[string]routeRef{}
	}

	distinct := slices.Compact(slices.Sorted(slices.Values(methods)))
	for _, method := range distinct {
		other := m.route(method)
		if other != noRoute && other != route {
			return &conflict{route: other, method: method}
		}
		m.named[method] = route
	}
	return nil
}

// implyHead lets the route for GET also accept HEAD, unless a route lists HEAD. The table may be nil.
func (m *methodTable) implyHead() {
	if m != nil && m.named["GET"] != noRoute && m.named["HEAD"] == noRoute {
		m.named["HEAD"] = m.named["GET"]
	}
}
