package routing

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestRoutesRedirectOnlyWhereTheyAreMeantTo(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
  - {path: "/*", trailing_slash: remove, allow_ambiguous_path: true, upstream: "${UPSTREAM}"}
`, `trusted_proxies: [127.0.0.1]`)

	f := func(request string, wantStatus int, wantLocation string, headerLines ...string) {
		t.Helper()
		t.Run(testutil.CaseName(request, headerLines), func(t *testing.T) {
			t.Helper()
			lines := append([]string{request + " HTTP/1.1", "Host: a.example"}, headerLines...)

			resp := harness.RequestRaw(t, node.Addr, strings.Join(lines, "\r\n")+"\r\n\r\n")

			resp.CheckStatus(t, request, wantStatus)
			nodetest.CheckHeaders(t, request, resp.Header, headerValues{"Location": wantLocation})
		})
	}
	const browser, prefix = "Accept: text/html,*/*;q=0.8", "X-Forwarded-Prefix: /p"

	// The target gets the values of the request, and its query. "from=" removes a parameter.
	f("POST /old/7/a%20b?x=%7Bip%7D&x", 308, "/new/7/a%20b?x=%7Bip%7D&x")
	// A proxy's prefix is added to a path, but not to a URL with a host.
	f("GET /old/7", 308, "/p/new/7", prefix)
	f("GET /www/a?b", 308, "https://www.a.example/www/a?b")
	f("GET /away/a?from=1&b=2", 308, "https://b.example/v2/a?lang=a%26b&b=2#top", prefix, "X-Lang: a&b")
	f("GET /login?a=1", 308, "/in?next=%2Flogin%3Fa%3D1&a=1")
	f("GET /private", 401, "")

	// None of these leads to another site, as a Location that begins with // or /\ would. Browsers ignore a tab.
	f("GET /root///evil.example", 302, "/evil.example")
	f(`GET /root/\evil.example`, 302, "/%5Cevil.example")
	f("GET /go?b=evil.example", 308, "/evil.example")
	f("GET /go?a=/evil.example&b=%09", 308, "/%2Fevil.example/%09")
	f("GET //evil.example/", 308, "/evil.example")

	// trailing_slash: remove leaves a root alone, and causes no loop with another redirect.
	f("GET /a/b//?c", 308, "/p/a/b?c", prefix)
	f("GET /rabbit/a/", 308, "/rabbit/a")
	f("GET /", 200, "")
	f("GET /rabbit/", 200, "", browser)
	f("GET /docs2/", 200, "") // /docs2 would redirect back

	// Only a browser that gets the root of a stripped prefix needs the slash, for relative links.
	f("GET /rabbit?a=b", 308, "/rabbit/?a=b", browser)
	f("GET /rabbit", 200, "", "Accept: */*")
	f("POST /rabbit", 200, "", browser)
	f("GET /exact", 200, "", browser) // the route does not match /exact/
}

// The parameters of a rewrite come first, and replace the client's in any spelling. "debug=" only removes one, and
// so does "by", because no request has X-By. Values from the path are escaped, so they cannot add a parameter.
func TestRewriteChangesTheQuery(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
			if got := nodetest.Received(t, node.For(t).Get(path)).URI; got != want {
				t.Errorf("%s: the upstream got %s, want %s", path, got, want)
			}
		})
	}
}
