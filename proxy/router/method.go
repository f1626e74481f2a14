package router

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// commonMethods are in the order of the Allow header.
func commonMethods() []string {
	return []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}
}

// mustBeNamed reports whether a route has to list a method to accept it. TRACE would reveal headers that the gateway
// adds for the upstream, and CONNECT requests a tunnel.
func mustBeNamed(method string) bool { return method == "TRACE" || method == "CONNECT" }

func checkMethods(i int, methods []string) error {
	var problems []error
	for j, method := range methods {
		if err := CheckMethod(method); err != nil {
			problems = append(problems, check.Errorf(fmt.Sprintf("routes[%d].methods[%d]", i, j), "%w", err))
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

// methodTable holds the routes of one pattern by method, as their indexes plus 1. 0 means none.
type methodTable struct {
	named  map[string]int32
	others int32 // for the methods that are not in named
}

// route returns 0 if the table is nil.
func (m *methodTable) route(method string) int32 {
	if m == nil {
		return 0
	}
	if route := m.named[method]; route != 0 || mustBeNamed(method) {
		return route
	}
	return m.others
}

// conflict describes a method that another route has already registered.
type conflict struct {
	route  int32
	method string
}

// advice returns the end of the error message, or "".
func (c *conflict) advice() string {
	if c.method != "OPTIONS" {
		return ""
	}
	return "; to give CORS preflights their own route, list the methods of both routes, with OPTIONS in only one"
}

// register adds a route for its methods, or for all others if it has none.
func (m *methodTable) register(route int32, methods []string) *conflict {
	if len(methods) == 0 {
		for _, method := range append(commonMethods(), slices.Sorted(maps.Keys(m.named))...) {
			if other := m.route(method); other != 0 && other != route && !mustBeNamed(method) {
				return &conflict{other, method}
			}
		}
		m.others = route
		return nil
	}
	if m.named == nil {
		m.named = map[string]int32{}
	}
	for _, method := range slices.Compact(slices.Sorted(slices.Values(methods))) {
		if other := m.route(method); other != 0 && other != route {
			return &conflict{other, method}
		}
		m.named[method] = route
	}
	return nil
}

// implyHead lets the route for GET also accept HEAD, unless another one has it.
func (m *methodTable) implyHead() {
	if m != nil && m.named["GET"] != 0 && m.named["HEAD"] == 0 {
		m.named["HEAD"] = m.named["GET"]
	}
}
