package cache

import (
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A cache in front of the gateway may store what a route allows, but never an error. Otherwise, one client could
// replace a page for everybody.
func TestCachesDoNotStoreErrors(t *testing.T) {
	t.Parallel()
	login := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		http.Redirect(w, r, "https://login.example/", http.StatusMovedPermanently)
	})
	n, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    methods: [GET]
    max_body_bytes: 10
    response_headers: &rules {set: {Cache-Control: "max-age=3600", Expires: "Fri, 01 Jan 2100 00:00:00 GMT", X-Own: "1"}, add: {CDN-Cache-Control: "max-age=3600"}}
  - {path: "/private", upstream: "${UPSTREAM}", forward_auth: {url: "`+login+`", timeout_ms: 60000}, response_headers: *rules}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "private")
		if r.URL.Path != "/page" {
			w.WriteHeader(http.StatusNotFound)
		}
	})
	f := func(path string, status int, cacheControl string) {
		t.Helper()
		t.Run(testutil.CaseName(path, cacheControl), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).Get(path)
			isStored := status == 200
			h := resp.Header
			if resp.Status != status || h.Get("Cache-Control") != cacheControl || h.Get("X-Own") != "1" ||
				(h.Get("CDN-Cache-Control") != "") != isStored || (h.Get("Expires") != "") != isStored {
				t.Errorf("%s: got status %d and the headers %v, want %d and Cache-Control: %s", path, resp.Status, h, status, cacheControl)
			}
		})
	}
	f("/page", 200, "max-age=3600")
	f("/missing", 404, "private") // as the upstream wants
	f("/private", 301, "no-store")
	if got := n.Get("/ready").Header.Get("Cache-Control"); got != "no-store" {
		t.Errorf("/ready: got Cache-Control: %s, want no-store", got)
	}
	upstream.Stop()
	f("/page", 502, "no-store")
}
