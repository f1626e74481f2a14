package router

import (
	"testing"
)

// paths returns the patterns of a route.
func paths(list ...string) []string { return list }

// mustNew returns the router for valid routes. It identifies each route by its index.
func mustNew(t testing.TB, routes []Match) *Router {
	t.Helper()
	r, err := New(routes)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// isAmbiguous reports whether an upstream could read the path of a GET request as the path of another route, for
// example by ignoring its case or decoding it again. Readings for which isHarmless returns true do not count.
func isAmbiguous(l *LenientRouter, path string, isHarmless func(NearMiss) bool) bool {
	err := l.Check("GET", "", path, func(miss NearMiss) error {
		if isHarmless(miss) {
			return nil
		}
		return ErrAmbiguous
	})
	return err != nil
}

// isRoute returns an isHarmless that accepts the readings that stay within this route.
func isRoute(route int) func(NearMiss) bool {
	return func(miss NearMiss) bool { return miss.Route == route }
}
