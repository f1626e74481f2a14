package admin

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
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

func TestNodeWithoutItsMembersDoesNotKnowThatAKeyIsMissing(t *testing.T) {
	t.Parallel()
	s := newServer(t, Options{Access: withToken("token")})
	s.opts.IsAlone = func() bool { return false }
	s.Serve()
	req, w := httptest.NewRequest("DELETE", "http://127.0.0.1/keys/shop", nil), httptest.NewRecorder()
	req.Header.Set("Authorization", "Bearer token")
	if s.http.Handler.ServeHTTP(w, req); w.Code != http.StatusServiceUnavailable {
		t.Errorf("got %d %s, want 503", w.Code, w.Body)
	}
}
