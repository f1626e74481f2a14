package admin

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A trusted proxy names the user in a header. Nobody else can, and a token counts from anywhere.
func TestSingleSignOnProxyNamesTheUser(t *testing.T) {
	t.Parallel()
	port := startWith(t, Options{Access: withTeam()})
	const ann = "X-Email: ann@example.com"
	expect := func(want int, from string, headers ...string) {
		t.Helper()
		if got := port.sendFrom(from, "GET /cluster", `{"user": "eve"}`, headers...); got.Code != want {
			t.Errorf("from %s with %q: got %d %s, want %d", from, headers, got.Code, got.Body, want)
		}
	}

	// Ann alone, Ann with a foreign token that the proxy passes on, and one of the port's own tokens.
	expect(200, ssoProxy, ann)
	expect(200, ssoProxy, ann, bearer("a-token-of-the-identity-provider"))
	expect(200, ssoProxy, bearer("viewer"))

	// No user, two users, or a sender that is not the proxy.
	expect(401, ssoProxy)
	expect(401, ssoProxy, "X-Email: ")
	expect(401, ssoProxy, ann, "X-Email: eve@example.com")
	expect(401, someClient, ann, "X-Forwarded-For: "+ssoProxy)

	// Users without a role. Of all names from the proxy, the team gives one only to Ann.
	expect(403, ssoProxy, "X-Email: eve@example.com")
	expect(403, ssoProxy, "X-Email: ada") // the name of a token
}

func TestChangesThroughSingleSignOnNeedTheOwnOriginAndAreAudited(t *testing.T) {
	t.Parallel()
	port := startWith(t, Options{Access: withTeam()})
	const ann = "X-Email: ann@example.com"
	expect := func(want int, from, method string, headers ...string) {
		t.Helper()
		if got := port.sendFrom(from, method+" /auth/revocations", `{"user": "eve"}`, headers...); got.Code != want {
			t.Errorf("%s from %s with %q: got %d %s, want %d", method, from, headers, got.Code, got.Body, want)
		}
	}

	// The proxy adds Ann's name to any request of her browser, also to one that another website has caused.
	expect(403, ssoProxy, "POST", ann)
	expect(403, ssoProxy, "POST", ann, "Origin: https://evil.example")

	// Ann makes a change through the proxy. Otto undoes it directly, and pretends to be Ann at another address.
	expect(200, ssoProxy, "POST", ann, ownOrigin, "X-Forwarded-For: 10.0.0.1, 203.0.113.7")
	expect(200, someClient, "DELETE", bearer("operator"), ann, "X-Forwarded-For: 10.0.0.1")

	// The newest change comes first. Only the last address in the proxy's X-Forwarded-For is believed.
	var got []string
	for _, change := range port.options.Audit.Recent() {
		got = append(got, change.Who+" from "+change.Address)
	}
	if want := []string{"otto from " + someClient, "ann@example.com from 203.0.113.7"}; !slices.Equal(got, want) {
		t.Errorf("got changes by %q, want %q", got, want)
	}
}

func TestSingleSignOnCanGiveEverybodyARole(t *testing.T) {
	t.Parallel()
	var access atomic.Pointer[config.AdminAccess]
	access.Store(team())
	port := startWith(t, Options{Access: access.Load})
	expect := func(want int, request string, headers ...string) {
		t.Helper()
		if got := port.sendFrom(ssoProxy, request, `{"user": "eve"}`, headers...); got.Code != want {
			t.Errorf("%s with %q: got %d %s, want %d", request, headers, got.Code, got.Body, want)
		}
	}
	expect(403, "GET /cluster", "X-Email: eve@example.com") // eve has no role yet

	open := team()
	open.Tokens = append(open.Tokens, config.Account{Name: config.Everybody, Role: config.RoleViewer})
	access.Store(open)

	expect(200, "GET /cluster", "X-Email: eve@example.com")
	expect(403, "POST /auth/revocations", "X-Email: eve@example.com", ownOrigin) // a viewer cannot change anything

	// The name of the shared admin.token is reserved.
	expect(401, "GET /cluster", "X-Email: "+config.SharedTokenName)
}

// Hashes may be in a repository that many users can read. The key of a session cookie is derived from the hash, so they
// could all encrypt one. It must also contain the token.
func TestHashIsNotEnoughToLogIn(t *testing.T) {
	t.Parallel()
	accounts := compileAccounts(team())
	expiry := time.Now().Add(sessionTTL)
	ada := accounts.withToken("admin")

	// Only Ada's own token makes a session that belongs to her.
	for token, want := range map[string]*tokenAccount{
		"admin":                 ada,
		"viewer":                nil,
		string(hashOf("admin")): nil,
		"":                      nil,
	} {
		t.Run(testutil.CaseName(token), func(t *testing.T) {
			opened := accounts.openSession(ada.newSession(token, expiry))
			if got := accounts.withToken(opened.token); got != want {
				t.Errorf("a session that was made with %q belongs to %v, want %v", token, got, want)
			}
		})
	}
}

func TestSessionFollowsItsAccount(t *testing.T) {
	t.Parallel()
	var access atomic.Pointer[config.AdminAccess]
	access.Store(team())
	port := startWith(t, Options{Access: access.Load})
	cookie := port.logIn("operator")
	expect := func(want string) {
		t.Helper()
		if got := port.send("GET /whoami", "", cookie).Body; !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}

	// Otto logs in as an operator, and opens the page.
	expect(`"role": "operator"`)
	page := port.listen(cookie)
	if _, ok := page.next(); !ok {
		t.Fatal("the page gets no state")
	}

	// A reload makes his token a viewer's, and gives him a second token with a higher role.
	nextToken := config.Account{Name: "otto", Hash: hashOf("next"), Role: config.RoleAdmin}
	demoted := config.Account{Name: "otto", Hash: hashOf("operator"), Role: config.RoleViewer}
	access.Store(&config.AdminAccess{Tokens: []config.Account{nextToken, demoted}})
	expect(`"role": "viewer"`)
	port.server.Publish() // would send the next state, but must end the stream
	if _, ok := page.next(); ok {
		t.Error("the page continues with the old role")
	}

	// Another reload removes the token with which he has logged in.
	access.Store(&config.AdminAccess{Tokens: []config.Account{nextToken}})
	expect("admin token required")
}

// The limit of 32 streams (maxSubscribers) is for each user, not for the port.
func TestViewerCannotUseUpTheEventStreams(t *testing.T) {
	t.Parallel()
	port := startWith(t, Options{Access: withTeam()})
	for range maxSubscribers {
		port.listen(bearer("viewer"))
	}

	port.listen(bearer("operator")) // fails the test unless a stream begins
}

func TestInvalidAccountsAreRejected(t *testing.T) {
	t.Parallel()
	const valid = ""

	// Each case changes the team, whose accounts are vera, otto, ada, and ann without a hash.
	f := func(change func(*config.AdminAccess), want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			access := team()
			change(access)

			err := access.Validate()

			switch {
			case err == nil && want == valid:
			case err == nil, want == valid, !strings.HasPrefix(err.Error(), want):
				t.Errorf("got %v, want %q", err, want)
			case strings.Contains(err.Error(), "the-token-itself"):
				t.Errorf("the error shows a token: %v", err)
			}
		})
	}

	f(func(*config.AdminAccess) {}, valid)
	f(func(a *config.AdminAccess) { a.Tokens[1].Name = "vera" }, valid) // a user can have two tokens

	f(func(a *config.AdminAccess) { a.Tokens[0].Role = "" },
		`tokens[0].role: must be one of viewer, operator, admin, got ""`)
	f(func(a *config.AdminAccess) { a.Tokens[0].Name = "a\n" }, "tokens[0].name: must be 1 to 254 printable")
	f(func(a *config.AdminAccess) { a.Tokens[0].Name = config.Everybody }, `tokens[0].name: must not be "*"`)
	f(func(a *config.AdminAccess) { a.Tokens[0].Hash = "the-token-itself" }, "tokens[0].hash: must be sha256:")
	f(func(a *config.AdminAccess) { a.Tokens[1].Hash = hashOf("viewer") }, "tokens[1].hash: must be unique")

	// Single sign-on needs a header, a proxy, and users with unique names.
	f(func(a *config.AdminAccess) { a.Tokens = append(a.Tokens, a.Tokens[3]) }, "tokens[4].name: must be unique")
	f(func(a *config.AdminAccess) { a.UserHeader = "" }, "tokens[3].hash: must be set unless user_header is")
	f(func(a *config.AdminAccess) { a.UserHeader = "a b" }, "user_header: must be the name of a header")
	f(func(a *config.AdminAccess) { a.TrustedProxies = nil }, "trusted_proxies: must have the address")
	f(func(a *config.AdminAccess) { a.Tokens = a.Tokens[:3] }, "tokens: must have a name and a role without a hash")
}

// Otherwise, an administrator could open a request, and finish it days after the removal of the token.
func TestRemovedUserCannotFinishARequest(t *testing.T) {
	t.Parallel()

	for request, body := range map[string]string{
		"POST /keys":             `{"name": "late"}`,
		"POST /auth/revocations": `{"jti": "1"}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			var access atomic.Pointer[config.AdminAccess]
			access.Store(team())
			port := startWith(t, Options{Access: access.Load})

			// The header arrives while the token is valid, and the body afterwards.
			conn := port.begin(someClient, request, "", bearer("admin"), fmt.Sprint("Content-Length: ", len(body)))
			synctest.Wait()

			access.Store(onlyTheViewer())
			_, _ = io.WriteString(conn, body)

			got := port.receive(conn, request)
			if changes := port.options.Audit.Recent(); got.Code != http.StatusUnauthorized || len(changes) > 0 {
				t.Errorf("%s: got status %d and the changes %v, want 401 and none", request, got.Code, changes)
			}
			time.Sleep(time.Second) // a wrong token starts a timer of 50 ms, which must end inside the bubble
		})
	}
}

// A request waits until the node has started. Its user can be removed meanwhile.
func TestRemovedUserCannotActAfterTheStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var access atomic.Pointer[config.AdminAccess]
		access.Store(team())
		started := make(chan struct{})
		port := startWith(t, Options{Access: access.Load, Started: started})

		conn := port.begin(someClient, "POST /keys", `{"name": "late"}`, bearer("admin"))
		synctest.Wait()

		access.Store(onlyTheViewer())
		close(started)

		if got := port.receive(conn, "POST /keys"); got.Code != http.StatusUnauthorized {
			t.Errorf("got %d %s, want 401", got.Code, got.Body)
		}
	})
}

// A proxy replaces the header of the user, but may pass trailers on.
func TestTrailerCannotNameAUser(t *testing.T) {
	t.Parallel()

	port := startWith(t, Options{Access: withTeam()})
	const body = "f\r\n{\"name\": \"eve\"}\r\n0\r\n" + // one chunk, and the last one
		"X-Email: ann@example.com\r\n\r\n"

	// Any trailer gets a 400, whether or not the header announces it. X-Unannounced is only a filler.
	for _, announcement := range []string{"Trailer: X-Email", "X-Unannounced: 1"} {
		got := port.sendFrom(ssoProxy, "POST /keys", body, "Transfer-Encoding: chunked", announcement, ownOrigin)
		if got.Code != http.StatusBadRequest {
			t.Errorf("%s: got %d %s, want 400", announcement, got.Code, got.Body)
		}
	}
}
