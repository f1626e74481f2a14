package routing

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestRedirectsOfRoutes(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/old/:id/*", redirect: "/new/:id/*"}
  - {path: "/root/*", redirect: {to: "/*", status: 302}}
  - {path: "/www/*", redirect: "https://www.{host}{uri}"}
  - {path: "/away/*", redirect: "https://b.example/v2/*?from=&lang={header:X-Lang}#top"}
  - {path: "/go", redirect: "/{query:a}/{query:b}?a=&b="}
  - {path: "/login", redirect: "/in?next={uri}"}
  - {path: "/private", redirect: /a, auth_required: true}
  - {path: "/docs2", redirect: /docs2/}
  - {path: "/rabbit/*", strip_prefix: /rabbit, trailing_slash: remove, upstream: "${UPSTREAM}"}
  - {path: "/exact", strip_prefix: /exact, upstream: "${UPSTREAM}"}
  - {path: "/*", trailing_slash: remove, allow_ambiguous_path: true, upstream: "${UPSTREAM}"}`, `trusted_proxies: [127.0.0.1]`)
	f := func(request, header string, status int, location string) {
		t.Helper()
		t.Run(testutil.CaseName(request, header, location), func(t *testing.T) {
			t.Helper()
			got := harness.RequestRaw(t, n.Addr, request+" HTTP/1.1\r\nHost: a.example\r\n"+header+"\r\n")
			if got.Status != status || got.Header.Get("Location") != location {
				t.Errorf("%s with %q: got %d %q, want %d %q", request, header, got.Status, got.Header.Get("Location"), status, location)
			}
		})
	}
	const browser, prefix = "Accept: text/html,*/*;q=0.8\r\n", "X-Forwarded-Prefix: /p\r\n"
	f("POST /old/7/a%20b?x=%7Bip%7D&x", "", 308, "/new/7/a%20b?x=%7Bip%7D&x")
	f("GET /old/7", prefix, 308, "/p/new/7")
	f("GET /www/a?b", "", 308, "https://www.a.example/www/a?b")
	f("GET /away/a?from=1&b=2", prefix+"X-Lang: a&b\r\n", 308, "https://b.example/v2/a?lang=a%26b&b=2#top")
	f("GET /login?a=1", "", 308, "/in?next=%2Flogin%3Fa%3D1&a=1")
	f("GET /private", "", 401, "")

	// None of them leads to another site.
	f("GET /root///evil.example", "", 302, "/evil.example")
	f(`GET /root/\evil.example`, "", 302, "/%5Cevil.example")
	f("GET /go?b=evil.example", "", 308, "/evil.example")
	f("GET /go?a=/evil.example&b=%09", "", 308, "/%2Fevil.example/%09")
	f("GET //evil.example/", "", 308, "/evil.example")

	f("GET /a/b//?c", prefix, 308, "/p/a/b?c")
	f("GET /", "", 200, "")
	f("GET /docs2/", "", 200, "")
	f("GET /rabbit/a/", "", 308, "/rabbit/a")
	f("GET /rabbit/", browser, 200, "")
	f("GET /rabbit?a=b", browser, 308, "/rabbit/?a=b")
	f("GET /rabbit", "Accept: */*\r\n", 200, "")
	f("POST /rabbit", browser, 200, "")
	f("GET /exact", browser, 200, "")
}

func TestRewriteChangesTheQuery(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/users/:id/*", rewrite: "/user?id=:id&rest=*&debug=&by={header:X-By}", upstream: "${UPSTREAM}"}
  - {path: "/api/*", strip_prefix: /api, rewrite: "?v=2&pretty", upstream: "${UPSTREAM}"}`)
	for path, want := range map[string]string{
		"/users/7/a/b?x=%41&debug=1":                    "/user?id=7&rest=a%2Fb&x=%41",
		"/users/7&admin=1+%20":                          "/user?id=7%26admin%3D1%2B+&rest=",
		"/users/7?id=1&ID=2&%69d=3&id[]=4&a;id=5&by=me": "/user?id=7&rest=",
		"/api/a?v=1&b":                                  "/a?v=2&pretty&b",
	} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			if got := nodetest.Received(t, n.For(t).Get(path)).URI; got != want {
				t.Errorf("%s: the upstream got %s, want %s", path, got, want)
			}
		})
	}
}
