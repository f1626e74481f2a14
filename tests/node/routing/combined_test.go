package routing

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const keyOfAnn = "key-of-ann"

// The tests in this file use several features in one route.

func TestDefaultsWithRedirectsCookiesAndErrorPages(t *testing.T) {
	t.Parallel()
	checkExample(t, `
server: {port: 8080}
error_pages: {html: "<p>{code}</p>"}
defaults:
  upstream: "http://app"
  strip_prefix: /api
  upstream_host: fixed.example
  compress: true
  response_headers: {set: {X-Url: "{host}{uri}"}, cookies: [Secure, SameSite=Lax]}
routes:
  - {path: "/api/*"}
  - {path: "/api/own/*", preserve_host: true, compress: false, response_headers: {cookies: [SameSite=None]}}
  - {path: /api/old, redirect: /api/new}
  - {path: /api/closed, deny: [127.0.0.1]}
  - {path: /text, respond: {body: "{ip} `+strings.Repeat("a", 2000)+`", headers: {Set-Cookie: "a=b"}}}
`, []exampleCase{
		{"GET /api/a", "Accept-Encoding: gzip", "app /a\n> Host: fixed.example\n< Content-Encoding: gzip\n< Set-Cookie: id=1; Secure; SameSite=Lax"},
		{"GET /api/own/a", "Accept-Encoding: gzip", "app /own/a\n> Host: a.example\n!Content-Encoding\n< Set-Cookie: id=1; SameSite=None; Secure"},
		{"GET /api/old?a", "", "< 308\n< Location: /api/new?a\n< X-Url: a.example/api/old?a"},
		{"GET /api/closed", "Accept: text/html", "< 403\n< <p>*\n< X-Url: a.example/api/closed"},
		{"GET /none", "Accept: text/html", "< 404\n< <p>no-route</p>\n< X-Url: a.example/none"},
		{"GET /text", "Accept-Encoding: gzip", "< 200\n< Content-Encoding: gzip\n< Set-Cookie: a=b; Secure; SameSite=Lax"},
	})
}

func TestListsOfPathsWithRewriteAndRedirect(t *testing.T) {
	t.Parallel()
	checkExample(t, `
server: {port: 8080}
routes:
  - {path: ["/u/:id/*", "/v1/users/:id(digits)/*"], rewrite: "/people/*?id=:id", upstream: "http://app"}
  - {path: ["/old/:id/*", "/old/x/:id/*"], redirect: "/new/:id/*"}
  - {path: ["/dav/*", "/remote/dav/*"], rewrite: "/files/*", upstream_host: dav, upstream: "http://dav"}
`, []exampleCase{
		{"GET /u/ann/a?id=1", "", "app /people/a?id=ann"},
		{"GET /v1/users/7/a", "", "app /people/a?id=7"},
		{"GET /old/7/a", "", "< 308\n< Location: /new/7/a"},
		{"GET /old/x/7/a", "", "< 308\n< Location: /new/7/a"},
		{"MOVE /dav/a", "Destination: http://a.example/remote/dav/b", "dav /files/a\n> Destination: http://dav/files/b"},
	})
}

func TestValuesInErrorsWithoutARoute(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, fmt.Sprintf(`api_keys: [{name: a, hash: "sha256:%x"}]`, sha256.Sum256([]byte("secret")))+`
api_key_auth: {query: apikey}
defaults: {response_headers: {set: {X-Ip: "{ip}", X-Uri: "{uri}", X-User: "{user}{claim:tenant}", X-Fixed: a}}}
routes: [{path: /a, methods: [GET], upstream: "${UPSTREAM}"}]`)
	f := func(request string, status int, ip, uri string) {
		t.Helper()
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			t.Helper()
			resp := harness.RequestRaw(t, n.Addr, request+"\r\nHost: a\r\n\r\n")
			h := resp.Header
			if resp.Status != status || h.Get("X-Ip") != ip || h.Get("X-Uri") != uri || h["X-User"] != nil || h.Get("X-Fixed") != "a" {
				t.Errorf("%q: got %d with\n%s", request, resp.Status, headerLines("", h))
			}
		})
	}
	f("GET /b?apikey=secret&c HTTP/1.1", 404, "127.0.0.1", "/b?c")
	f("PUT /a?apikey=secret HTTP/1.1", 405, "127.0.0.1", "/a")
	f("PUT /health?apikey=secret HTTP/1.1", 405, "127.0.0.1", "/health")
	f("GET /%zz HTTP/1.1", 400, "127.0.0.1", "/%zz")
	f("GET /a HTTP/1.1\r\nHost: b", 400, "127.0.0.1", "") // the request is not read
}

func TestQueryMatchingWithAKeyInTheQuery(t *testing.T) {
	t.Parallel()
	checkExample(t, fmt.Sprintf(`
server: {port: 8080}
api_keys: [{name: ann, hash: "sha256:%x"}]
api_key_auth: {query: apikey}
defaults: {strip_prefix: /maps}
routes:
  - {path: "/maps/*", upstream: "http://public"}
  - {path: "/maps/*", query: {apikey: "*"}, auth_required: true, upstream: "http://customers"}
  - {path: "/maps/*", query: {apikey: "*", service: wms}, auth_required: true, upstream: "http://wms"}
  - {path: /same, redirect: "https://{host}:8443/a", strip_prefix: ""}
  - {path: /other, redirect: "https://{host}.cdn.example/a", strip_prefix: ""}
`, sha256.Sum256([]byte(keyOfAnn))), []exampleCase{
		{"GET /maps/a?service=wms", "", "public /a?service=wms"},
		{"GET /maps/a?apikey=" + keyOfAnn, "", "customers /a\n!" + keyOfAnn},
		{"GET /maps/a?apikey=" + keyOfAnn + "&service=WMS", "", "wms /a?service=WMS\n!" + keyOfAnn},
		{"GET /maps/a?apikey=wrong", "", "< 401"},
		{"GET /maps?apikey=" + keyOfAnn, "Accept: text/html", "< 308\n< Location: /maps/?apikey=" + keyOfAnn},
		{"GET /same?apikey=" + keyOfAnn + "&b", "", "< 308\n< Location: https://a.example:8443/a?b&apikey=" + keyOfAnn},
		{"GET /other?apikey=" + keyOfAnn + "&b", "", "< 308\n< Location: https://a.example.cdn.example/a?b"},
		// The upstream does not get a pair that hides a key, so that pair must not select the route either.
		{"GET /maps/a?apikey=" + keyOfAnn + "&service=wms;apikey=1", "", "customers /a"},
	})
}

func TestCompressionOfCachedResponsesWithValues(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
defaults: {compress: true, cache: {ttl_s: 600}, response_headers: {set: {X-Client: "{header:X-Client}"}}}
routes:
  - {path: ["/a/*", "/b/*"], rewrite: "/*?language={cookie:language}", upstream: "${UPSTREAM}"}`)
	var calls atomic.Int32
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		calls.Add(1)
		w.Header().Set("Cache-Control", "public, max-age=600")
		fmt.Fprint(w, r.RequestURI, numberedLines(2000))
	})
	for _, coding := range []string{"gzip", "zstd", "identity"} {
		for _, language := range []string{"de", "fr"} {
			resp := n.Get("/b/page", "Accept-Encoding", coding, "Cookie", "language="+language, "X-Client", coding+language)
			body, err := io.ReadAll(decoder(t, coding, strings.NewReader(resp.Body)))
			if err != nil || string(body) != "/page?language="+language+numberedLines(2000) {
				t.Errorf("%s, %s: got %.40q and %v", coding, language, body, err)
			}
			if got := resp.Header.Get("X-Client"); got != coding+language {
				t.Errorf("%s, %s: got the header of %q", coding, language, got)
			}
		}
	}
	if calls.Load() != 2 {
		t.Errorf("the upstream got %d requests, want one for each language", calls.Load())
	}
}
