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
	port := start(t, "token")
	expectClaims := func(request, body string, want int) {
		t.Helper()
		got := port.send(request, body, bearer("token"))
		isSuccess := got.Code == http.StatusOK || got.Code == http.StatusCreated
		if keys, _ := port.options.Keys.Recent(1); !isSuccess || len(keys[0].Claims) != want {
			t.Errorf("%s: got %d and %+v, want success and %d claims", body, got.Code, keys, want)
		}
	}
	expectClaims("POST /keys", `{"name": "shop", "claims": {"plan": "pro", "team": "a"}}`, 2)

	// A patch changes only the claims that it names.
	expectClaims("PATCH /keys/shop", `{"scope": "a"}`, 2)
	expectClaims("PATCH /keys/shop", `{"claims": {}}`, 2)

	expectClaims("PATCH /keys/shop", `{"claims": null}`, 0)
}

// Before a patch, the node asks the members for their latest keys. It waits for a silent member until after the new
// expiry, which must not make the patch invalid.
func TestExpiryMayPassDuringAPatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		group := replicated.NewGroup(replicated.Options{
			Self:    "a",
			Now:     time.Now,
			Members: func() []string { return []string{"a", "silent"} },
			Send:    func([]string, []byte) {},
		})
		port := startWith(t, Options{Access: withToken("token"), Shared: group})
		if _, err := port.options.Keys.Add(apikeys.Info{Name: "shop"}); err != nil {
			t.Fatal(err)
		}

		expiry := time.Now().Add(time.Millisecond).Format(time.RFC3339Nano)
		got := port.send("PATCH /keys/shop", `{"expires_at": "`+expiry+`"}`, bearer("token"))
		if got.Code != http.StatusAccepted {
			t.Errorf("got %d %s, want 202", got.Code, got.Body)
		}
	})
}

// There is no Redis. A partition has just healed, and only the member b has the key "shop". Node a may report that a
// key does not exist only if all members have answered.
func TestDeletionAsksTheMembersForAnUnknownKey(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		members    []string // that the nodes know of
		key        string
		wantStatus int
	}{
		// 200 instead of 202, because a change is durable once another member has it.
		{name: "the member has it", members: []string{"a", "b"}, key: "shop", wantStatus: 200},
		{name: "nobody has it", members: []string{"a", "b"}, key: "other", wantStatus: 404},
		{name: "a member is silent", members: []string{"a", "b", "silent"}, key: "other", wantStatus: 503},
		{name: "the node is cut off", members: []string{"a"}, key: "shop", wantStatus: 503},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				groups := map[string]*replicated.Group{}
				for _, name := range []string{"a", "b"} {
					groups[name] = replicated.NewGroup(replicated.Options{
						Self:     name,
						Now:      time.Now,
						Members:  func() []string { return test.members },
						Expected: func() int { return 2 },
						Send: func(to []string, message []byte) {
							if g := groups[to[0]]; g != nil {
								go func() { _ = g.Merge(message) }()
							}
						},
					})
				}

				// Member b has no admin port, only the shared lists. Node a asks it for those of the audit and the
				// revocations too.
				if _, err := apikeys.New(groups["b"], nil).Add(apikeys.Info{Name: "shop"}); err != nil {
					t.Fatal(err)
				}
				audit.New(groups["b"], "b", zerolog.Nop())
				revocation.New(groups["b"])

				port := startWith(t, Options{Access: withToken("token"), Shared: groups["a"]})
				if got := port.send("DELETE /keys/"+test.key, "", bearer("token")); got.Code != test.wantStatus {
					t.Errorf("got %d %s, want %d", got.Code, got.Body, test.wantStatus)
				}
			})
		})
	}
}
