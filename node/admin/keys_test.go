package admin

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

func TestNullRemovesAllClaims(t *testing.T) {
	t.Parallel()
	s := start(t, "token")
	send := func(method, path, body string, wantClaims int) {
		t.Helper()
		req, w := httptest.NewRequest(method, "http://127.0.0.1"+path, strings.NewReader(body)), httptest.NewRecorder()
		req.Header.Set("Authorization", "Bearer token")
		s.http.Handler.ServeHTTP(w, req)
		if keys, _ := s.opts.Keys.Recent(1); w.Code != http.StatusAccepted || len(keys[0].Claims) != wantClaims {
			t.Errorf("%s: got %d and %+v, want %d claims", body, w.Code, keys, wantClaims)
		}
	}
	send("POST", "/keys", `{"name": "shop", "claims": {"plan": "pro", "team": "a"}}`, 2)
	send("PATCH", "/keys/shop", `{"scope": "a"}`, 2)
	send("PATCH", "/keys/shop", `{"claims": {}}`, 2)
	send("PATCH", "/keys/shop", `{"claims": null}`, 0)
}

// There is no Redis. A partition has just healed, and only the other member has the key "shop".
func TestDeletionAsksTheMembersForAnUnknownKey(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		members  []string
		name     string
		wantCode int
	}{
		"the member has it":   {[]string{"a", "b"}, "shop", http.StatusOK},
		"nobody has it":       {[]string{"a", "b"}, "other", http.StatusNotFound},
		"a member is silent":  {[]string{"a", "b", "silent"}, "other", http.StatusServiceUnavailable},
		"the node is cut off": {[]string{"a"}, "shop", http.StatusServiceUnavailable},
	} {
		t.Run(what, func(t *testing.T) {
			s := newServer(t, Options{Access: withToken("token")})
			s.Serve()
			synctest.Test(t, func(t *testing.T) {
				groups := map[string]*replicated.Group{}
				for _, name := range []string{"a", "b"} {
					groups[name] = replicated.NewGroup(replicated.Options{
						Self: name, Now: time.Now, Members: func() []string { return c.members },
						Send: func(to []string, message []byte) {
							if g := groups[to[0]]; g != nil {
								go func() { _ = g.Merge(message) }()
							}
						},
					})
				}
				if _, err := apikeys.New(groups["b"], nil).Add(apikeys.Info{Name: "shop"}); err != nil {
					t.Fatal(err)
				}
				s.opts.Shared, s.opts.Keys = groups["a"], apikeys.New(groups["a"], nil)
				s.opts.Audit, _ = audit.New(groups["a"], "a", s.opts.Log), audit.New(groups["b"], "b", s.opts.Log)
				s.opts.IsAlone = func() bool { return false }
				req, w := httptest.NewRequest("DELETE", "http://127.0.0.1/keys/"+c.name, nil), httptest.NewRecorder()
				req.Header.Set("Authorization", "Bearer token")
				if s.http.Handler.ServeHTTP(w, req); w.Code != c.wantCode {
					t.Errorf("got %d %s, want %d", w.Code, w.Body, c.wantCode)
				}
			})
		})
	}
}
