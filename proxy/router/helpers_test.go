package router

import (
	"testing"
)

func paths(list ...string) []string { return list }

func mustNew(t testing.TB, routes []Match) *Router {
	t.Helper()
	r, err := New(routes)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func isAmbiguous(l *LenientRouter, path string, isHarmless func(NearMiss) bool) bool {
	err := l.Check("GET", "", path, func(miss NearMiss) error {
		if isHarmless(miss) {
			return nil
		}
		return ErrAmbiguous
	})
	return err != nil
}

func isRoute(route int) func(NearMiss) bool {
	return func(miss NearMiss) bool { return miss.Route == route }
}
