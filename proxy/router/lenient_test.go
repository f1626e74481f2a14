package router

import (
	"net/url"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Upstreams may ignore case, extra slashes and ";x", or decode a path again. Each case names the other route that such
// an upstream could take the path for, whose protection the request would bypass. The numbers are indexes of routes.
func TestLenientRouter(t *testing.T) {
	t.Parallel()
	routes := []Match{
		{Paths: paths("/*")},                               // 0
		{Paths: paths("/admin/*")},                         // 1
		{Paths: paths("/API/:id")},                         // 2
		{Paths: paths("/caf%C3%A9/*")},                     // 3
		{Paths: paths("/only"), Methods: []string{"POST"}}, // 4
		{Paths: paths("/exact")},                           // 5
		{Paths: paths("/slash/")},                          // 6
		{Paths: paths("/moved")},                           // 7
		{Paths: paths("/moved/*")},                         // 8
		{Paths: paths("/users/:id")},                       // 9
		{Paths: paths("/users/:id/*")},                     // 10
	}
	strict := mustNew(t, routes)
	lenient := NewLenient(routes)

	const none, admin = -1, 1
	f := func(path string, want int) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			route, err := strict.Match("GET", "", path)
			if err != nil {
				t.Fatal(err)
			}

			got := none
			ambiguous := isAmbiguous(lenient, path, func(miss NearMiss) bool {
				// Routes such as /moved and /moved/* count as one location, so a reading as the other is harmless.
				isSame := miss.Route == route || SameLocation(routes[route].Paths[0], miss.Pattern)
				if !isSame {
					got = miss.Route
				}
				return isSame
			})

			if got != want || ambiguous != (want != none) {
				t.Errorf("%s: got route %d and ambiguous %v, want %d", path, got, ambiguous, want)
			}
		})
	}

	f("//admin/x", admin)
	f("/x//admin", none) // only /x/admin
	f("/.//admin/x", admin)
	f("//x/admin/y", admin) // new URL(request.url, base) in Node.js reads x as the host
	f("///x:80/admin%2Fy", admin)
	f("/%5Cx/admin/y", admin)
	f("//x/a/admin", none) // without the host x, it is /a/admin
	f("/admin%2Fx", admin)
	f("/admin%5Cx", admin)
	f("/group%2Fproject", none) // decoded, this and the next one still match only /*
	f("/a//b%09%5Cc%2F", none)
	f("/%2F%61%2564min/x", admin) // some servers decode once, others twice
	f("/admin;/x", admin)
	f("/admin;a=b/x", admin)
	f("/ADMIN/x", admin)
	f("/%252e%252e/admin/x", admin)
	f("/x%252F..%252Fadmin", admin)
	f("/x%255C..%255Cadmin", admin)
	f("/%2561dmin", admin)
	f("/%2561dmin/%25zz", admin) // some servers decode only the valid escapes

	f("/api/7", 2)
	f("/exact/", 5)
	f("/EXACT/", 5)
	f("/slash", 6)

	// These stay within the route that they match exactly.
	f("/exact", none)
	f("/slash/", none)
	f("/moved/", none) // "/moved" often redirects to it
	f("/users/1/", none)
	f("/users/1", none)
	f("/admin/", none)
	f("/admin/x", none)
	f("/admin/X;a=b", none)
	f("/API/AbC", none)
	f("/caf%C3%A9/X", none)
	f("/users/AbC%20D;v=1/", none)
	f("/ONLY", none) // no route for GET there
	f("/100%25", none)
	f("/", none)
}

// If two routes differ only in their case or their last slash, the upstream evidently tells them apart.
func TestLenientRouterRespectsDifferencesThatRoutesRelyOn(t *testing.T) {
	t.Parallel()
	sensitive := NewLenient([]Match{{Paths: paths("/a")}, {Paths: paths("/A")}})
	if isAmbiguous(sensitive, "/A", isRoute(1)) {
		t.Error("the case is ignored, but two routes differ only in their case")
	}

	sensitive = NewLenient([]Match{{Paths: paths("/a")}, {Paths: paths("/a/")}})
	if isAmbiguous(sensitive, "/a/", isRoute(1)) {
		t.Error("the slash is ignored, but two routes differ only in it")
	}
}

// An upstream that gets //x/admin/y, without the prefix /shop, may read x as a host and /admin/y as the path.
func TestDoubleSlashAfterAPrefixIsAmbiguous(t *testing.T) {
	t.Parallel()
	stripped := NewLenient([]Match{{Paths: paths("/shop/*")}, {Paths: paths("/shop/admin/*")}})
	if !isAmbiguous(stripped, "/shop//x/admin/y", isRoute(0)) {
		t.Error("without the prefix, a server reads x as the host")
	}
}

// An upstream may read /users/1/orders, which no route exposes.
func TestEscapedSlashThatLeavesAllRoutesIsAmbiguous(t *testing.T) {
	t.Parallel()
	one := NewLenient([]Match{{Paths: paths("/users/:id")}})
	if !isAmbiguous(one, "/users/1%2Forders", isRoute(0)) {
		t.Error("a path can lead to something that no route is meant for")
	}
}

// A path that a server could interpret as a protected route never reaches it through another route.
func FuzzIsAmbiguous(f *testing.F) {
	f.Add("/admin;/x")
	f.Add("/%252e%252e/admin/x")
	f.Add("/a%25;/%2")
	f.Add("/.%2F/%2561dmin//x")
	f.Add("/%2561dmin/%25zz")

	const admin = 1
	routes := []Match{{Paths: paths("/*")}, admin: {Paths: paths("/admin/*")}}
	strict := mustNew(f, routes)
	lenient := NewLenient(routes)
	escapes := regexp.MustCompile("%[0-9A-Fa-f]{2}")
	f.Fuzz(func(t *testing.T, raw string) {
		canonical, err := CanonicalPath([]byte(raw))
		if err != nil {
			return
		}
		route, err := strict.Match("GET", "", canonical)
		if err != nil || route == admin || isAmbiguous(lenient, canonical, isRoute(route)) {
			return // the request is rejected, or gets the protection of /admin
		}

		// Whether a server decodes the path up to three times (maxDecodings) or not at all, it must not arrive at
		// /admin.
		decoded := canonical
		for range maxDecodings + 1 {
			if reading := path.Clean(decoded); reading == "/admin" || strings.HasPrefix(reading, "/admin/") {
				t.Fatalf("%q can be read as %q", canonical, reading)
			}
			decoded = escapes.ReplaceAllStringFunc(decoded, func(escape string) string {
				text, _ := url.PathUnescape(escape) // it is valid
				return text
			})
		}
	})
}

// The check tries each way to read a path. If that is too much work, it gives up and calls the path ambiguous. Long but
// ordinary paths must stay below that limit. A path with escapes may have 128 segments (maxSegments), and all its
// readings together 16 KiB (maxBytesRead).
func TestReadingsAreBounded(t *testing.T) {
	t.Parallel()
	lenient := NewLenient([]Match{{Paths: paths("/*")}})
	f := func(name, path string, wantAmbiguous bool) {
		t.Run(name, func(t *testing.T) {
			if got := isAmbiguous(lenient, path, isRoute(0)); got != wantAmbiguous {
				t.Errorf("ambiguous is %t, want %t", got, wantAmbiguous)
			}
		})
	}

	// Decoded, each backslash begins a segment.
	f("many backslashes", "/"+strings.Repeat("%5C", 200), true)
	// Four levels of escapes, each with two readings of "//", are 8 readings of 3 kB.
	f("many readings of a long path", "//%25252541/"+strings.Repeat("%7C", 1000), true)

	// The first of these has only one reading, and no limit. The others have 2 readings of 3 kB, and 5 of 2 kB.
	f("many plain segments", strings.Repeat("/a", 4000), false)
	f("the longest key of S3", "/bucket/"+strings.Repeat("%C3%A9", 512), false)
	f("a URL for an image proxy", "/300x200/https%3A%2F%2Fa.example%2Fa%2520b%3F"+strings.Repeat("x", 2000), false)
}

// BenchmarkHostilePaths measures the work that a client can cause before any limit applies. HPACK repeats a path of up
// to 4 KiB for one byte.
func BenchmarkHostilePaths(b *testing.B) {
	lenient := NewLenient([]Match{{Paths: paths("/api/users/*")}})
	f := func(name, tail string) {
		b.Run(name, func(b *testing.B) {
			raw := []byte("/api/users/" + tail)
			for b.Loop() {
				canonical, err := CanonicalPath(raw)
				if err != nil {
					b.Fatal(err)
				}
				isAmbiguous(lenient, canonical, isRoute(0))
			}
		})
	}
	f("ordinary", "42")
	f("long", strings.Repeat("a", 3900))
	f("backslashes", "/%25252541"+strings.Repeat(`\`, 3900))
	f("slashes", strings.Repeat("/", 3900))
	f("escapes", "/%25252541/"+strings.Repeat("|", 3900))
	f("fewer escapes", "/%25252541/"+strings.Repeat("|", 600))
	f("single escapes", strings.Repeat("|", 3900))
	f("invalid escapes", "/%25252541/"+strings.Repeat("%25", 1300))
	f("dots", "a.."+strings.Repeat(`\`, 3900))
}
