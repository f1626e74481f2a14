package access

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// connectionLogin remembers the user of an NTLM or Negotiate login for the TCP connection, as IIS does.
func connectionLogin() http.HandlerFunc {
	var users sync.Map // by the remote address of the connection
	return func(w http.ResponseWriter, r *http.Request) {
		for _, value := range r.Header.Values("Authorization") {
			if scheme, user, _ := strings.Cut(value, " "); scheme != "Basic" {
				users.Store(r.RemoteAddr, user)
			}
		}
		user, isLoggedIn := users.Load(r.RemoteAddr)
		if !isLoggedIn {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, "mail of ", user)
		if r.URL.Query().Has("large") {
			_, _ = w.Write(make([]byte, 100_000))
		}
	}
}

// An upstream connection on which somebody has logged in must not return to the pool, or the next client would be
// served as that user.
func TestConnectionWithLoginServesNobodyElse(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, connectionLogin())
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/http1", upstream: "${UPSTREAM}"}
  - {path: "/http2", upstream: "${HTTP2_UPSTREAM}"}
  - {path: "/cache", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/service", respond: {}, forward_auth: {url: "`+service+`", timeout_ms: 60000}}
`)
	upstream.Handle(connectionLogin())

	f := func(path string, login ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, login), func(t *testing.T) {
			t.Helper()
			node.For(t).Get(path) // leaves a connection in the pool

			node.For(t).Get(path, login...).CheckStatus(t, "the login", 200)
			node.For(t).Get(path).CheckStatus(t, "a stranger after the login", 401)
		})
	}

	// With ?large, the response is streamed. A login counts in any letter case, and in a second header line too.
	for _, path := range []string{"/http1", "/http1?large", "/http2", "/http2?large", "/cache", "/service"} {
		f(path, "Authorization", "NTLM alice")
		f(path, "Authorization", "negotiate alice")
		f(path, "Authorization", "Basic eDp5", "Authorization", "Negotiate alice")
	}
}

// A stranger who makes the upstream fail must not get alice's download as a stale response. Express adds
// "public, max-age=0" to each file by itself, and people write must-revalidate to mean "be careful".
func TestCacheGivesNoDownloadToStranger(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/default/*", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/stale/*", upstream: "${UPSTREAM}", cache: {stale_if_error_s: 3600}}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "session=alice" && r.Header.Get("X-Access") != "alice" {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.Header()["Cache-Control"] = r.URL.Query()["cache-control"]
		w.Header().Set("Etag", `"1"`)
		fmt.Fprint(w, "invoice of alice")
	})

	f := func(url, header, credential string) {
		t.Helper()
		t.Run(testutil.CaseName(url), func(t *testing.T) {
			t.Helper()
			node.For(t).Get(url, header, credential).CheckStatus(t, "alice", 200)
			node.For(t).Get(url, header, "broken").CheckStatus(t, "a stranger", 500)
		})
	}

	for _, route := range []string{"/default/", "/stale/"} {
		f(route+"express?cache-control=public,max-age=0", "Cookie", "session=alice")
		f(route+"careful?cache-control=max-age=60,must-revalidate", "Cookie", "session=alice")
		// The gateway does not know that X-Access is a credential, and the response has no Cache-Control.
		f(route+"unknown-credential", "X-Access", "alice")
	}
}
