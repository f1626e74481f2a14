package routing

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The tests in this file use several features in one route.

// The defaults apply to every kind of response: forwarded, redirected, fixed and errors. A route can override them. The
// upstream sets the cookie id=1. Its body and that of /text are above the 1 KiB that compression needs.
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
		{
			request:      "GET /api/a",
			headers:      []string{"Accept-Encoding: gzip"},
			wantUpstream: "app",
			wantURI:      "/a",
			wantReceived: []string{"Host: fixed.example"},
			wantHeaders:  []string{"Content-Encoding: gzip", "Set-Cookie: id=1; Secure; SameSite=Lax"},
		},
		{
			request:      "GET /api/own/a",
			headers:      []string{"Accept-Encoding: gzip"},
			wantUpstream: "app",
			wantURI:      "/own/a",
			wantReceived: []string{"Host: a.example"},
			// The route replaces the default SameSite, and keeps the default Secure.
			wantHeaders: []string{"Set-Cookie: id=1; SameSite=None; Secure"},
			wantAbsent:  "Content-Encoding",
		},
		{
			request:     "GET /api/old?a",
			wantStatus:  308,
			wantHeaders: []string{"Location: /api/new?a", "X-Url: a.example/api/old?a"},
		},
		{
			request:        "GET /api/closed",
			headers:        []string{"Accept: text/html"},
			wantStatus:     403,
			wantHeaders:    []string{"X-Url: a.example/api/closed"},
			wantBodyPrefix: "<p>",
		},
		{
			request:     "GET /none",
			headers:     []string{"Accept: text/html"},
			wantStatus:  404,
			wantHeaders: []string{"X-Url: a.example/none"},
			wantBody:    "<p>no-route</p>",
		},
		{
			request:     "GET /text",
			headers:     []string{"Accept-Encoding: gzip"},
			wantStatus:  200,
			wantHeaders: []string{"Content-Encoding: gzip", "Set-Cookie: a=b; Secure; SameSite=Lax"},
		},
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
		// The parameter of the rewrite replaces the client's.
		{request: "GET /u/ann/a?id=1", wantUpstream: "app", wantURI: "/people/a?id=ann"},
		{request: "GET /v1/users/7/a", wantUpstream: "app", wantURI: "/people/a?id=7"},
		{request: "GET /old/7/a", wantStatus: 308, wantHeaders: []string{"Location: /new/7/a"}},
		{request: "GET /old/x/7/a", wantStatus: 308, wantHeaders: []string{"Location: /new/7/a"}},
		{
			// The Destination of WebDAV is rewritten too, even if it uses another path of the route.
			request:      "MOVE /dav/a",
			headers:      []string{"Destination: http://a.example/remote/dav/b"},
			wantUpstream: "dav",
			wantURI:      "/files/a",
			wantReceived: []string{"Destination: http://dav/files/b"},
		},
	})
}

// The default response headers also apply to errors that no route has caused. {uri} never contains an API key.
func TestValuesInErrorsWithoutARoute(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
api_keys: [{name: a, hash: "`+nodetest.KeyHash("secret")+`"}]
api_key_auth: {query: apikey}
defaults: {response_headers: {set: {X-Ip: "{ip}", X-Uri: "{uri}", X-User: "{user}{claim:tenant}", X-Fixed: a}}}
routes: [{path: /a, methods: [GET], upstream: "${UPSTREAM}"}]
`)
	f := func(request string, wantStatus int, wantURI string) {
		t.Helper()
		resp := harness.RequestRaw(t, node.Addr, request+"\r\nHost: a\r\n\r\n")

		resp.CheckStatus(t, request, wantStatus)
		want := headerValues{"X-Ip": "127.0.0.1", "X-Uri": wantURI, "X-User": "", "X-Fixed": "a"}
		nodetest.CheckHeaders(t, request, resp.Header, want)
	}

	f("GET /b?apikey=secret&c HTTP/1.1", 404, "/b?c")
	f("PUT /a?apikey=secret HTTP/1.1", 405, "/a")
	f("PUT /health?apikey=secret HTTP/1.1", 405, "/health")
	f("GET /%zz HTTP/1.1", 400, "/%zz")
	f("GET /a HTTP/1.1\r\nHost: b", 400, "") // with two hosts, the request is not read
}

// An API key in the query can select a route. It reaches no upstream, and a redirect keeps it only for the same host.
func TestQueryMatchingWithAKeyInTheQuery(t *testing.T) {
	t.Parallel()
	checkExample(t, `
server: {port: 8080}
api_keys: [{name: ann, hash: "`+nodetest.KeyHash("key-of-ann")+`"}]
api_key_auth: {query: apikey}
defaults: {strip_prefix: /maps}
routes:
  - {path: "/maps/*", upstream: "http://public"}
  - {path: "/maps/*", query: {apikey: "*"}, auth_required: true, upstream: "http://customers"}
  - {path: "/maps/*", query: {apikey: "*", service: wms}, auth_required: true, upstream: "http://wms"}
  - {path: /same, redirect: "https://{host}:8443/a", strip_prefix: ""}
  - {path: /other, redirect: "https://{host}.cdn.example/a", strip_prefix: ""}
`, []exampleCase{
		{request: "GET /maps/a?service=wms", wantUpstream: "public", wantURI: "/a?service=wms"},
		{
			request:      "GET /maps/a?apikey=key-of-ann",
			wantUpstream: "customers",
			wantURI:      "/a",
			wantAbsent:   "key-of-ann",
		},
		{
			request:      "GET /maps/a?apikey=key-of-ann&service=WMS",
			wantUpstream: "wms",
			wantURI:      "/a?service=WMS",
			wantAbsent:   "key-of-ann",
		},
		{request: "GET /maps/a?apikey=wrong", wantStatus: 401},
		{
			// A browser is sent from the root of a stripped prefix to its form with a slash.
			request:     "GET /maps?apikey=key-of-ann",
			headers:     []string{"Accept: text/html"},
			wantStatus:  308,
			wantHeaders: []string{"Location: /maps/?apikey=key-of-ann"},
		},
		{
			request:     "GET /same?apikey=key-of-ann&b",
			wantStatus:  308,
			wantHeaders: []string{"Location: https://a.example:8443/a?b&apikey=key-of-ann"},
		},
		{
			request:     "GET /other?apikey=key-of-ann&b",
			wantStatus:  308,
			wantHeaders: []string{"Location: https://a.example.cdn.example/a?b"},
		},
		// The upstream does not get a pair that hides a key, so that pair must not select the route either.
		{request: "GET /maps/a?apikey=key-of-ann&service=wms;apikey=1", wantUpstream: "customers", wantURI: "/a"},
	})
}

// One stored response for each language serves all codings, and each client gets its own value in X-Client.
func TestCompressionOfCachedResponsesWithValues(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {compress: true, cache: {ttl_s: 600}, response_headers: {set: {X-Client: "{header:X-Client}"}}}
routes:
  - {path: ["/a/*", "/b/*"], rewrite: "/*?language={cookie:language}", upstream: "${UPSTREAM}"}`)
	var calls atomic.Int32
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		calls.Add(1)
		w.Header().Set("Cache-Control", "public, max-age=600")
		fmt.Fprint(w, r.RequestURI, numberedLines(2000)) // above the 1 KiB that compression needs
	})

	for _, coding := range []string{"gzip", "zstd", "identity"} {
		for _, language := range []string{"de", "fr"} {
			resp := node.Get("/b/page",
				"Accept-Encoding", coding, "Cookie", "language="+language, "X-Client", coding+language)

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
