package router

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The most specific pattern wins, whatever the order of the routes. The cases map a path to that pattern. A literal
// comes first, then the pattern with the most text around its *, then :id(digits), :any and /*.
func TestSegmentPatternsInAnyOrder(t *testing.T) {
	t.Parallel()
	patterns := []string{
		"/*", "/:any", "/:id(digits)", "/12*", "/123", "/eyJ*", "/eyJ*/*", "/*.json", "/ab*ba", "/nodes/*:stop",
		"/api/:id(digits)/store", "/api/:name/*", "/v/*0",
	}
	for _, order := range []string{"reversed", "listed"} {
		slices.Reverse(patterns)
		var routes []Match
		for _, p := range patterns {
			routes = append(routes, Match{Paths: paths(p), Methods: []string{"GET"}})
		}
		router := mustNew(t, routes)

		cases := map[string]string{
			"/123":           "/123",
			"/124":           "/12*",
			"/12":            "/12*",
			"/7":             "/:id(digits)",
			"/7a":            "/:any",
			"/7a7":           "/:any",
			"/":              "/*",
			"/eyJ":           "/eyJ*",
			"/eyJx":          "/eyJ*",
			"/eyJx/y":        "/eyJ*/*",
			"/eyjx":          "/:any",
			"/eyJx.json":     "/*.json",
			"/a/b.json":      "/*",
			"/abba":          "/ab*ba",
			"/aba":           "/:any", // prefix and suffix must not share text
			"/nodes/1:stop":  "/nodes/*:stop",
			"/nodes/1:start": "/*",
			"/api/42/store":  "/api/:id(digits)/store",
			"/api/42/other":  "/api/:name/*",
			"/api/x/store":   "/api/:name/*",
			"/v/a0":          "/v/*0",
			"/v/a%200":       "/v/*0",
			"/v/a%20":        "/*", // this 0 is part of an escape
		}
		for _, path := range slices.Sorted(maps.Keys(cases)) {
			t.Run(testutil.CaseName(order, path), func(t *testing.T) {
				want := cases[path]
				// A route for GET also takes HEAD.
				if got, err := router.Match("HEAD", "", path); err != nil || patterns[got] != want {
					t.Errorf("%s: got route %d of %q and %v, want %s", path, got, patterns, err, want)
				}
			})
		}
	}
}

// Two routes conflict if some request matches both and neither is more specific, because they have as much text around
// their *. The error gives such a path, with 0 for each wildcard. "" means that there is no error.
func TestTiesOfSegmentPatterns(t *testing.T) {
	t.Parallel()
	f := func(a, b Match, want string) {
		t.Helper()
		t.Run(testutil.CaseName(a, b), func(t *testing.T) {
			t.Helper()
			for _, routes := range [][]Match{{a, b}, {b, a}} {
				_, err := New(routes)
				if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
					t.Errorf("%v: got %v, want %q", routes, err, want)
				}
			}
		})
	}
	path := func(list ...string) Match { return Match{Paths: list} }

	f(path("/a*"), path("/*b"), "because both match /a0b")
	f(path("/x/:id/ab*/*"), path("/x/*/a*c/d"), "because both match /x/0/ab0c/d")
	f(path("/a*"), path("/a*"), "must differ from the path of routes[0]")
	f(path("/:a(digits)"), path("/:b(digits)"), "must differ from the path of routes[0]")
	f(path("/x", "/y"), path("/z", "/y"), "routes[1].path[1]: must differ from the path of routes[0]")

	// No request matches both, or one pattern is more specific.
	f(path("/a*"), path("/b*"), "")
	f(path("/a*"), path("/*bc"), "")
	f(path("/a*/x"), path("/*b/y"), "")
	f(path("/a*"), path("/*b/y"), "")
	// In the first of these, the literal x decides before the patterns tie. In the second, the tie is within one route.
	f(path("/x/a*"), path("/:id/*b"), "")
	f(path("/a*", "/*b"), path("/c/d"), "")

	// The patterns tie, so it depends on their methods and hosts.
	f(Match{Paths: paths("/a*"), Methods: []string{"GET"}}, Match{Paths: paths("/*b"), Methods: []string{"PUT"}}, "")
	f(Match{Paths: paths("/a*"), Methods: []string{"GET"}}, path("/*b"), "because both match")
	// A route with a host beats one without. Hosts ignore case, so h and H tie.
	f(Match{Paths: paths("/a*"), Hosts: []string{"h"}}, path("/*b"), "")
	f(Match{Paths: paths("/a*"), Hosts: []string{"h"}}, Match{Paths: paths("/*b"), Hosts: []string{"H"}},
		"because both match")
}

// Braces, ** and regular expressions would silently match nothing here, so each gets an error of its own.
func TestPatternsOfOtherProxiesGetAdvice(t *testing.T) {
	t.Parallel()
	cases := map[string]error{
		"/users/{id}": errBraces,
		"/api/**":     errStars,
		"/a*b*":       errStars,
		`/:id(\d+)`:   errParameter,
		"/%4*":        errNotCanonical,
		"/api/(.*)":   errRegexp,
		"/api/.*":     errRegexp,
		"^/api":       errRegexp,
		"~/api":       errRegexp,
		"/(a|b)":      errRegexp,
		"/[0-9]+":     errRegexp,
		// These only resemble regular expressions, and are valid.
		"/px.api.*/*":       nil,
		"/~ann/Products(1)": nil,
	}
	for _, pattern := range slices.Sorted(maps.Keys(cases)) {
		t.Run(testutil.CaseName(pattern), func(t *testing.T) {
			want := cases[pattern]
			if _, err := parsePattern(pattern); err != want { //nolint:errorlint // it is not wrapped
				t.Errorf("%s: got %v, want %v", pattern, err, want)
			}
		})
	}
}

// A path is ambiguous if an upstream that ignores case, extra slashes or ";x", or that decodes again, could take it for
// the path of another route than the one that it matches exactly.
func TestLenientRouterKnowsSegmentPatterns(t *testing.T) {
	t.Parallel()
	routes := []Match{
		{Paths: paths("/*")},
		{Paths: paths("/eyJ*")},
		{Paths: paths("/api/:id(digits)/*")},
		{Paths: paths("/nodes/*:stop")},
		{Paths: paths("/files/*.css")},
		{Paths: paths("/Users(*)")},
		// Two routes that differ only in case or the last slash would make the check respect that. These must not: the
		// first is one route, and the other two differ in more than their case.
		{Paths: paths("/both", "/both/", "/BOTH")},
		{Paths: paths("/t/Ab*")},
		{Paths: paths("/t/a*b")},
	}
	strict := mustNew(t, routes)
	lenient := NewLenient(routes)

	wantAmbiguous := map[string]bool{
		"/EYJx":            true,
		"/eyJx/":           true,
		"//eyJx":           true,
		"/api/1;x/store":   true,
		"/api/%2531/store": true,
		"/API/1":           true,
		"/nodes/1%3Astop":  true,
		"/nodes/1:STOP":    true,
		"/nodes/1:stop;x":  true,
		// These two match /files/*.css, but can be read as /files/secret and /files/a/b.css, which do not.
		"/files/secret;.css": true,
		"/files/a%2Fb.css":   true,
		// Decoded, these two match /Users(*).
		"/Users%281%29": true,
		"/Users(1%29":   true,
		// Every reading of these stays within the route that they match.
		"/Users(%271%27)":  false,
		"/eyJX":            false,
		"/api/1/X":         false,
		"/api/x1":          false,
		"/nodes/A:stop":    false,
		"/files/A%20b.css": false,
		"/both/":           false,
	}
	for _, path := range slices.Sorted(maps.Keys(wantAmbiguous)) {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			want := wantAmbiguous[path]
			route, _ := strict.Match("GET", "", path)
			if got := isAmbiguous(lenient, path, isRoute(route)); got != want {
				t.Errorf("%s: ambiguous is %t, want %t", path, got, want)
			}
		})
	}
}
