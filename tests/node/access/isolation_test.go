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

func TestConnectionWithLoginServesNobodyElse(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, connectionLogin())
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/http1", upstream: "${UPSTREAM}"}
  - {path: "/http2", upstream: "${HTTP2_UPSTREAM}"}
  - {path: "/cache", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/service", respond: {}, forward_auth: {url: "`+service+`", timeout_ms: 60000}}
`)
	upstream.Handle(connectionLogin())
	for _, path := range []string{"/http1", "/http1?large", "/http2", "/http2?large", "/cache", "/service"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			for _, login := range [][]string{
				{"Authorization", "NTLM alice"},
				{"Authorization", "negotiate alice"},
				{"Authorization", "Basic eDp5", "Authorization", "Negotiate alice"},
			} {
				n.For(t).Get(path) // leaves a connection in the pool
				if resp := n.For(t).Get(path, login...); resp.Status != 200 {
					t.Errorf("%s: the login %q got status %d, want 200", path, login, resp.Status)
				}
				if resp := n.For(t).Get(path); resp.Status != 401 {
					t.Fatalf("%s: after the login %q, a stranger got %d and %.20q", path, login, resp.Status, resp.Body)
				}
			}
		})
	}
}

// Express adds "public, max-age=0" to each file by itself, and people write must-revalidate to mean "be careful".
func TestCacheGivesNoDownloadToStranger(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/default/*", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/stale/*", upstream: "${UPSTREAM}", cache: {stale_if_error_s: 3600}}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "session=alice" && r.Header.Get("X-Access") != "alice" {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.Header()["Cache-Control"] = r.URL.Query()["cc"]
		w.Header().Set("Etag", `"1"`)
		fmt.Fprint(w, "invoice of alice")
	})
	for _, route := range []string{"/default/", "/stale/"} {
		for _, test := range []struct{ path, header, value string }{
			{"express?cc=public,max-age=0", "Cookie", "session=alice"},
			{"careful?cc=max-age=60,must-revalidate", "Cookie", "session=alice"},
			{"unknown-credential", "X-Access", "alice"},
		} {
			t.Run(testutil.CaseName(route, test.path), func(t *testing.T) {
				if resp := n.For(t).Get(route+test.path, test.header, test.value); resp.Status != 200 {
					t.Fatalf("%s: alice got status %d", route+test.path, resp.Status)
				}
				if resp := n.For(t).Get(route+test.path, test.header, "broken"); resp.Status != 500 {
					t.Errorf("%s: a stranger got %d and %q", route+test.path, resp.Status, resp.Body)
				}
			})
		}
	}
}
