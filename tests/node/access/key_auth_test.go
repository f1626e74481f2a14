package access

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The key of supa looks like a JWT.
const keyOfAnn, keyOfBob, keyOfSupa = "key-of-ann", "key-of-bob", "key-of.supa.base"

func startWithKeys(t *testing.T, keyAuth string) (*harness.Node, *harness.Upstream) {
	t.Helper()
	keys := "api_keys:\n"
	for name, key := range map[string]string{"ann": keyOfAnn, "bob": keyOfBob, "supa": keyOfSupa} {
		keys += fmt.Sprintf("  - {name: %s, hash: \"sha256:%x\"}\n", name, sha256.Sum256([]byte(key)))
	}
	return nodetest.Start(t, keys+"api_key_auth: "+keyAuth+`
routes:
  - {path: /keys, upstream: "${UPSTREAM}", auth_required: true, issuers: [api_keys], request_headers: {set: {X-Uri: "{uri}"}}}
  - {path: /any, upstream: "${UPSTREAM}", auth_required: true}
  - {path: /optional, upstream: "${UPSTREAM}", auth_optional: true}
  - {path: /public, upstream: "${UPSTREAM}"}
  - {path: /cached, upstream: "${UPSTREAM}", cache: {}}
  - {path: /limited, upstream: "${UPSTREAM}", rate_limit: {key_by: ["query:k", "header:X-Client"], rate: 1, per: day}}
  - {path: /login, upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, cost_from: "status:401"}}
  - {path: /here, redirect: /there}
  - {path: /away, redirect: "https://other.example/"}`)
}

func TestAPIKeyLocations(t *testing.T) {
	t.Parallel()
	n, _ := startWithKeys(t, "{headers: [apikey, X-Client], query: k, basic: true}")
	passes := func(user, authorization, path string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, headers), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).Get(path, headers...)
			got := http.Header(nodetest.Received(t, resp).Headers)
			if got.Get("X-User-Id") != user || got.Get("Authorization") != authorization || strings.Contains(resp.Body, "key-of") {
				t.Errorf("%s with %q: the upstream got %s", path, headers, resp.Body)
			}
		})
	}
	passes("key:ann", "", "/keys", "apikey", keyOfAnn)
	passes("key:ann", "", "/keys?a=1&k="+keyOfAnn, "X-Client", keyOfAnn)
	passes("key:bob", "", "/any?k="+keyOfBob)
	passes("key:ann", "", "/keys", "Authorization", "Bearer "+keyOfAnn)
	passes("key:ann", "", "/keys", "Authorization", nodetest.BasicAuth("ann", keyOfAnn))
	passes("key:supa", "", "/keys", "apikey", keyOfSupa, "Authorization", "Bearer "+keyOfSupa)
	for _, foreign := range []string{"Bearer a.b.c", "Bearer opaque", nodetest.BasicAuth("user", "of the upstream")} {
		passes("key:ann", foreign, "/keys", "apikey", keyOfAnn, "Authorization", foreign)
		passes("", foreign, "/public", "Authorization", foreign)
	}
	passes("", "", "/public?k="+keyOfAnn, "apikey", keyOfAnn, "Authorization", nodetest.BasicAuth("ann", keyOfAnn))

	fails := func(status int, path string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(status, path, headers), func(t *testing.T) {
			t.Helper()
			if got := n.For(t).Get(path, headers...).Status; got != status {
				t.Errorf("%s with %q: got %d, want %d", path, headers, got, status)
			}
		})
	}
	fails(401, "/keys", "X-API-Key", keyOfAnn)
	fails(401, "/keys?k=wrong")
	fails(401, "/keys", "Authorization", nodetest.BasicAuth("bob", keyOfAnn))
	fails(401, "/keys", "Authorization", nodetest.BasicAuth("", keyOfAnn))
	fails(401, "/any", "apikey", keyOfAnn, "Authorization", "Bearer a.b.c")
	fails(400, "/keys?k="+keyOfBob, "apikey", keyOfAnn)
	fails(400, "/keys", "apikey", keyOfAnn, "Authorization", "Bearer "+keyOfBob)
	fails(400, "/keys", "apikey", keyOfAnn, "Authorization", nodetest.BasicAuth("bob", keyOfBob))
	if got := n.Get("/keys").Header.Values("Www-Authenticate"); len(got) != 2 || !strings.HasPrefix(got[0], "Basic realm=") {
		t.Errorf("got the challenges %q", got)
	}
	for path, want := range map[string]string{"/here": "/there?k=" + keyOfAnn, "/away": "https://other.example/"} {
		if got := n.Get(path + "?k=" + keyOfAnn).Header.Get("Location"); got != want {
			t.Errorf("%s leads to %s, want %s", path, got, want)
		}
	}

	for i, key := range []string{keyOfAnn, keyOfBob, keyOfAnn} {
		if got, want := n.Get("/limited?k="+key, "X-Client", keyOfAnn).Status, []int{200, 200, 429}[i]; got != want {
			t.Errorf("request %d to /limited: got %d, want %d", i+1, got, want)
		}
	}
	nodetest.WaitForLog(t, n, "/limited", "limit_key")
	if text := n.Log.String() + n.AdminRequest("GET", "/cluster", "").Body; strings.Contains(text, "key-of") {
		t.Errorf("a key has leaked: %s", text)
	}
}

func TestForeignValuesStayInTheQuery(t *testing.T) {
	t.Parallel()
	n, upstream := startWithKeys(t, "{query: key}")
	f := func(uri, want string, headers ...string) {
		t.Helper()
		if got := nodetest.Received(t, n.Get(uri, headers...)).URI; got != want {
			t.Errorf("%s: the upstream got %s, want %s", uri, got, want)
		}
	}
	for _, query := range []string{"?action=rp&key=abc123&login=ann", "?Key=colour&key[0]=x&q=1", "?key="} {
		f("/public"+query, "/public"+query)
		f("/optional"+query, "/optional"+query)
		f("/keys"+query, "/keys"+query, "X-API-Key", keyOfAnn)
	}
	f("/public?key=a&q=1&Key="+keyOfAnn, "/public?q=1")

	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Cache-Control", "max-age=600") })
	n.Get("/cached?key=colour")
	if status := n.Get("/cached?key=colour").Header.Get("Cache-Status"); !strings.Contains(status, "hit") {
		t.Errorf("got %s, want a hit", status)
	}
}

func TestBasicIsOffByDefault(t *testing.T) {
	t.Parallel()
	n, _ := startWithKeys(t, "{}")
	got := n.Get("/keys", "Authorization", nodetest.BasicAuth("ann", keyOfAnn))
	if challenges := got.Header.Values("Www-Authenticate"); got.Status != 401 || len(challenges) != 1 {
		t.Errorf("got %d with the challenges %q", got.Status, challenges)
	}
}

func TestForwardedAPIKeys(t *testing.T) {
	t.Parallel()
	n, upstream := startWithKeys(t, "{headers: [apikey], query: k, forward: true}")
	got := nodetest.Received(t, n.Get("/keys?k="+keyOfAnn, "apikey", keyOfAnn, "Authorization", "Bearer "+keyOfAnn))
	if h := http.Header(got.Headers); got.URI != "/keys?k="+keyOfAnn || h.Get("apikey") != keyOfAnn || h.Get("Authorization") == "" {
		t.Errorf("the upstream got %s with %v", got.URI, h)
	}
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=600") // for this URL, which includes the key
		fmt.Fprint(w, r.URL.Query().Get("k"))
	})
	for _, key := range []string{keyOfAnn, keyOfBob, ""} {
		if got := n.Get("/cached?k=" + key).Body; got != key {
			t.Errorf("%q got the response for %q", key, got)
		}
	}
}

// API keys count as credentials even on routes without authentication, and in a header with an arbitrary name.
func TestAPIKeysAreCredentials(t *testing.T) {
	t.Parallel()
	for query, headers := range map[string][]string{"k=" + keyOfAnn + "&": nil, "": {"X-Client", keyOfAnn}} {
		t.Run(testutil.CaseName(query, headers), func(t *testing.T) {
			n, upstream := startWithKeys(t, "{headers: [X-Client], query: k}")
			upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Cache-Control", r.URL.Query().Get("control")+",max-age=600")
				if r.URL.Path == "/login" {
					w.WriteHeader(http.StatusUnauthorized)
				}
			})
			for control, isShared := range map[string]bool{"": false, "public": true} {
				n.Get("/cached?"+query+"control="+control, headers...)
				if status := n.Get("/cached?control=" + control).Header.Get("Cache-Status"); strings.Contains(status, "hit") != isShared {
					t.Errorf("after %q and %q with %q: got %s", query, headers, control, status)
				}
			}
			n.Get("/login?"+query, headers...)
			if got := n.Get("/login?"+query, headers...).Status; got != 429 {
				t.Errorf("a second failure with %q and %q: got %d, want 429", query, headers, got)
			}
		})
	}
}
