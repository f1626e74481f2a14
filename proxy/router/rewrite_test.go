package router

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The template gets the values of the pattern's parameters, and the rest of the path in place of its last *.
func TestRewrite(t *testing.T) {
	t.Parallel()

	type testCase struct {
		pattern  string
		template string
		path     string
		want     string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.pattern, test.template, test.path), func(t *testing.T) {
			t.Helper()
			rewrite, err := NewRewrite(test.pattern, test.template)
			if err != nil {
				t.Fatalf("%s to %s: %v", test.pattern, test.template, err)
			}

			if got := rewrite.Apply(test.path); got != test.want {
				t.Errorf("%s to %s: %s becomes %s, want %s", test.pattern, test.template, test.path, got, test.want)
			}
		})
	}

	f(testCase{pattern: "/users/*", template: "/v2/people/*", path: "/users", want: "/v2/people"})
	f(testCase{pattern: "/users/*", template: "/v2/people/*", path: "/users/", want: "/v2/people/"})
	f(testCase{pattern: "/users/*", template: "/v2/people/*", path: "/users/1/a", want: "/v2/people/1/a"})
	f(testCase{pattern: "/users/*", template: "/*", path: "/users/1", want: "/1"})
	f(testCase{pattern: "/users/*", template: "/*", path: "/users", want: "/"})
	f(testCase{pattern: "/*", template: "/v2/*", path: "/", want: "/v2/"})
	f(testCase{pattern: "/*", template: "/v2/*", path: "/a/b", want: "/v2/a/b"})

	f(testCase{
		pattern:  "/users/:id/orders/:order",
		template: "/orders/:order/of/:id",
		path:     "/users/7/orders/9",
		want:     "/orders/9/of/7",
	})
	f(testCase{pattern: "/users/:id/*", template: "/:id/*", path: "/users/7", want: "/7"})
	f(testCase{pattern: "/users/:id/*", template: "/people/:id/*", path: "/users/7/a/", want: "/people/7/a/"})
	f(testCase{pattern: "/users/:id/*", template: "/fixed", path: "/users/7/a", want: "/fixed"})
	f(testCase{pattern: "/a/*/b/:c", template: "/:c", path: "/a/x/b/y", want: "/y"})
	f(testCase{pattern: "/users/:id", template: "/people/:id/", path: "/users/%20", want: "/people/%20/"})
}

func TestRewriteErrors(t *testing.T) {
	t.Parallel()

	type testCase struct {
		pattern  string
		template string
		wantErr  string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.pattern, test.wantErr), func(t *testing.T) {
			t.Helper()
			_, err := NewRewrite(test.pattern, test.template)
			if err == nil || !strings.HasPrefix(err.Error(), "rewrite: "+test.wantErr) {
				t.Errorf("%s to %s: got %v, want %q", test.pattern, test.template, err, test.wantErr)
			}
		})
	}

	f(testCase{pattern: "/a", template: "/b/*", wantErr: "must end in /* only if path does"})
	f(testCase{pattern: "/a/:id", template: "/b/:name", wantErr: "must name parameters of path only, not :name"})
	f(testCase{pattern: "/a/*/b", template: "/b/*/c", wantErr: "must have no * before its end"})
	f(testCase{pattern: "/a", template: "b", wantErr: "must be a canonical path"})
	f(testCase{pattern: "/a", template: "/../b", wantErr: "must be a canonical path"})
	f(testCase{pattern: "a", template: "/b", wantErr: "needs a valid path"})
}

// The rewritten path is canonical, whatever path matched.
func FuzzRewrite(f *testing.F) {
	r, err := NewRewrite("/a/:x/*", "/b/:x/c/*")
	if err != nil {
		f.Fatal(err)
	}
	router := mustNew(f, []Match{{Paths: paths("/a/:x/*")}})
	f.Add("/a/1")
	f.Add("/a/%3b/..x/")

	f.Fuzz(func(t *testing.T, raw string) {
		path, err := CanonicalPath([]byte(raw))
		if err != nil {
			return
		}
		if _, err := router.Match("GET", "", path); err != nil {
			return
		}

		out := r.Apply(path)

		if again, err := CanonicalPath([]byte(out)); err != nil || again != out || !strings.HasPrefix(out, "/b/") {
			t.Fatalf("%s became %s: %v", path, out, err)
		}
	})
}
