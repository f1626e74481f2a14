package node_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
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
	service := startAuthService(t, connectionLogin())
	n, upstream := start(t, `
routes:
  - {path: "/http1", upstream: "${UPSTREAM}"}
  - {path: "/http2", upstream: "${HTTP2_UPSTREAM}"}
  - {path: "/cache", upstream: "${UPSTREAM}", cache: {}}
  - {path: "/service", respond: {}, forward_auth: {url: "`+service+`", timeout_ms: 60000}}
`)
	upstream.Handle(connectionLogin())
	for _, path := range []string{"/http1", "/http1?large", "/http2", "/http2?large", "/cache", "/service"} {
		for _, login := range [][]string{
			{"Authorization", "NTLM alice"},
			{"Authorization", "negotiate alice"},
			{"Authorization", "Basic eDp5", "Authorization", "Negotiate alice"},
		} {
			if path == "/cache" && len(login) > 2 {
				continue // the cache joins the two lines, so the upstream sees no such login
			}
			n.Get(path) // leaves a connection in the pool
			if resp := n.Get(path, login...); resp.Status != 200 {
				t.Errorf("%s: the login %q got status %d, want 200", path, login, resp.Status)
			}
			if resp := n.Get(path); resp.Status != 401 {
				t.Fatalf("%s: after the login %q, a stranger got %d and %.20q", path, login, resp.Status, resp.Body)
			}
		}
	}
}
