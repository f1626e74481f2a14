package cache

import (
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A cache in front of the gateway may store what a route allows, but never an error. Otherwise, one client could
// replace a page for everybody. So the route's rules for caching headers skip errors; its other rules (X-Own) do not.
func TestCachesDoNotStoreErrors(t *testing.T) {
	t.Parallel()
	login := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		http.Redirect(w, r, "https://login.example/", http.StatusMovedPermanently)
	})
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    response_headers: &rules
      set: {Cache-Control: "max-age=3600", Expires: "Fri, 01 Jan 2100 00:00:00 GMT", X-Own: "1"}
      add: {CDN-Cache-Control: "max-age=3600"}
  - path: /private
    upstream: "${UPSTREAM}"
    forward_auth: {url: "`+login+`", timeout_ms: 60000}
    response_headers: *rules
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "private")
		if r.URL.Path != "/page" {
			w.WriteHeader(http.StatusNotFound)
		}
	})

	type caching struct{ cacheControl, cdnCacheControl, expires string }
	f := func(path string, wantStatus int, want caching) {
		t.Helper()
		resp := node.Get(path)

		got := caching{
			cacheControl:    resp.Header.Get("Cache-Control"),
			cdnCacheControl: resp.Header.Get("CDN-Cache-Control"),
			expires:         resp.Header.Get("Expires"),
		}
		if resp.Status != wantStatus || got != want {
			t.Errorf("%s: got status %d with %+v, want %d with %+v", path, resp.Status, got, wantStatus, want)
		}
		if got := resp.Header.Get("X-Own"); got != "1" {
			t.Errorf("%s: got X-Own: %q, want the other rules to apply to every response", path, got)
		}
	}

	f("/page", 200, caching{
		cacheControl:    "max-age=3600",
		cdnCacheControl: "max-age=3600",
		expires:         "Fri, 01 Jan 2100 00:00:00 GMT",
	})
	f("/missing", 404, caching{cacheControl: "private"}) // as the upstream wants
	// The redirect to the login is for this client only, whatever max-age the authorization service has sent.
	f("/private", 301, caching{cacheControl: "no-store"})
	// Nor may a built-in endpoint be stored, or an error of the gateway itself.
	if got := node.Get("/ready").Header.Get("Cache-Control"); got != "no-store" {
		t.Errorf("/ready: got Cache-Control: %s, want no-store", got)
	}

	upstream.Stop()
	f("/page", 502, caching{cacheControl: "no-store"})
}
