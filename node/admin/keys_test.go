package admin

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/admin/audit"
)

func TestNullRemovesAllClaims(t *testing.T) {
	t.Parallel()
	s := start(t, "token")
	send := func(method, path, body string, wantClaims int) {
		t.Helper()
		got := s.send(method+" "+path, body, bearer("token"))
		if keys, _ := s.options.Keys.Recent(1); got.Code != http.StatusAccepted || len(keys[0].Claims) != wantClaims {
			t.Errorf("%s: got %d and %+v, want %d claims", body, got.Code, keys, wantClaims)
		}
	}
	send("POST", "/keys", `{"name": "shop", "claims": {"plan": "pro", "team": "a"}}`, 2)
	send("PATCH", "/keys/shop", `{"scope": "a"}`, 2)
	send("PATCH", "/keys/shop", `{"claims": {}}`, 2)
	send("PATCH", "/keys/shop", `{"claims": null}`, 0)
}

// The node waits for a silent member until after the new expiry, which must not make the patch invalid.
func TestExpiryMayPassDuringAPatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		group := replicated.NewGroup(replicated.Options{
			Self:    "a",
			Now:     time.Now,
			Members: func() []string { return []string{"a", "silent"} },
			Send:    func([]string, []byte) {},
		})
		s := startWith(t, Options{Access: withToken("token"), Shared: group})
		if _, err := s.options.Keys.Add(apikeys.Info{Name: "shop"}); err != nil {
			t.Fatal(err)
		}

		expiry := time.Now().Add(time.Millisecond).Format(time.RFC3339Nano)
		got := s.send("PATCH /keys/shop", `{"expires_at": "`+expiry+`"}`, bearer("token"))
		if got.Code != http.StatusAccepted {
			t.Errorf("got %d %s, want 202", got.Code, got.Body)
		}
	})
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
			synctest.Test(t, func(t *testing.T) {
				groups := map[string]*replicated.Group{}
				for _, name := range []string{"a", "b"} {
					groups[name] = replicated.NewGroup(replicated.Options{
						Self:    name,
						Now:     time.Now,
						Members: func() []string { return c.members },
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
				audit.New(groups["b"], "b", zerolog.Nop())
				revocation.New(groups["b"])

				s := startWith(t, Options{Access: withToken("token"), Shared: groups["a"]})
				if got := s.send("DELETE /keys/"+c.name, "", bearer("token")); got.Code != c.wantCode {
					t.Errorf("got %d %s, want %d", got.Code, got.Body, c.wantCode)
				}
			})
		})
	}
}
