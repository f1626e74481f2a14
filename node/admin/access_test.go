package admin

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func hashOf(token string) secret.String {
	return secret.String(fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(token))))
}

// team has a token for each role, which is the name of the role. 192.0.2.1 is a single sign-on proxy.
func team() *config.AdminAccess {
	return &config.AdminAccess{
		UserHeader:     "X-Email",
		TrustedProxies: []string{"192.0.2.1"},
		Tokens: []config.Account{
			{Name: "vera", Hash: hashOf("viewer"), Role: config.RoleViewer},
			{Name: "otto", Hash: hashOf("operator"), Role: config.RoleOperator},
			{Name: "ada", Hash: hashOf("admin"), Role: config.RoleAdmin},
			{Name: "ann@example.com", Role: config.RoleAdmin},
		},
	}
}

func startTeam(t *testing.T, access func() *config.AdminAccess) *testPort {
	t.Helper()
	return startWith(t, Options{Access: access})
}

func TestSingleSignOn(t *testing.T) {
	t.Parallel()
	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	const proxy, ann = "192.0.2.1", "X-Email: ann@example.com"
	expect := func(want int, from, request string, headers ...string) {
		t.Helper()
		if got := s.sendFrom(from, request, `{"user": "eve"}`, headers...); got.Code != want {
			t.Errorf("%s from %s with %q: got %d %s, want %d", request, from, headers, got.Code, got.Body, want)
		}
	}
	expect(200, proxy, "GET /cluster", ann)
	expect(200, proxy, "GET /cluster", ann, "Authorization: Bearer a-token-of-the-identity-provider")
	expect(200, proxy, "GET /cluster", "Authorization: Bearer viewer")
	expect(401, proxy, "GET /cluster")
	expect(401, proxy, "GET /cluster", "X-Email: ")
	expect(401, proxy, "GET /cluster", ann, "X-Email: eve@example.com")
	expect(401, "192.0.2.9", "GET /cluster", ann, "X-Forwarded-For: "+proxy)
	expect(403, proxy, "GET /cluster", "X-Email: eve@example.com")
	expect(403, proxy, "GET /cluster", "X-Email: ada") // the name of a token
	expect(403, proxy, "POST /auth/revocations", ann)
	expect(403, proxy, "POST /auth/revocations", ann, "Origin: https://evil.example")
	expect(202, proxy, "POST /auth/revocations", ann, ownOrigin, "X-Forwarded-For: 10.0.0.1, 203.0.113.7")
	expect(202, "192.0.2.9", "DELETE /auth/revocations", "Authorization: Bearer operator", ann, "X-Forwarded-For: 10.0.0.1")
	var got []string
	for _, c := range s.options.Audit.Recent() {
		got = append(got, c.Who+" "+c.Address)
	}
	if want := "[otto 192.0.2.9 ann@example.com 203.0.113.7]"; fmt.Sprint(got) != want {
		t.Errorf("got changes by %v, want %s", got, want)
	}

	access = team()
	access.Tokens = append(access.Tokens, config.Account{Name: config.Everybody, Role: config.RoleViewer})
	expect(200, proxy, "GET /cluster", "X-Email: eve@example.com")
	expect(403, proxy, "POST /auth/revocations", "X-Email: eve@example.com", ownOrigin)
	expect(401, proxy, "GET /cluster", "X-Email: "+config.SharedTokenName)
}

// Hashes may be in a repository that many users can read.
func TestHashIsNotEnoughToLogIn(t *testing.T) {
	t.Parallel()
	accounts := compileAccounts(team())
	now := time.Now()
	ada := accounts.withToken("admin")
	for token, want := range map[string]*tokenAccount{"admin": ada, "viewer": nil, string(hashOf("admin")): nil, "": nil} {
		t.Run(testutil.CaseName(token), func(t *testing.T) {
			if got := accounts.withSession(ada.newSession(token, now), now); got != want {
				t.Errorf("a session that was made with %q belongs to %v, want %v", token, got, want)
			}
		})
	}
}

func TestSessionFollowsItsAccount(t *testing.T) {
	t.Parallel()
	var access atomic.Pointer[config.AdminAccess]
	access.Store(team())
	s := startTeam(t, access.Load)
	cookie := s.logIn("operator")
	expect := func(want string) {
		t.Helper()
		if got := s.send("GET /whoami", "", cookie).Body; !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect(`"role": "operator"`)
	page := s.listen(cookie)
	if _, ok := page.next(); !ok {
		t.Fatal("the page gets no state")
	}
	access.Store(&config.AdminAccess{Tokens: []config.Account{{Name: "otto", Hash: hashOf("next"), Role: config.RoleAdmin}, {
		Name: "otto",
		Hash: hashOf("operator"),
		Role: config.RoleViewer,
	}}})
	expect(`"role": "viewer"`)
	s.server.Publish()
	if _, ok := page.next(); ok {
		t.Error("the page continues with the old role")
	}
	access.Store(&config.AdminAccess{Tokens: []config.Account{{Name: "otto", Hash: hashOf("next"), Role: config.RoleAdmin}}})
	expect("admin token required")
}

func TestViewerCannotUseUpTheEventStreams(t *testing.T) {
	t.Parallel()
	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	for range maxSubscribers {
		s.listen("Authorization: Bearer viewer")
	}
	s.listen("Authorization: Bearer operator")
}

func TestAccessErrors(t *testing.T) {
	t.Parallel()
	f := func(change func(*config.AdminAccess), want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			a := team()
			change(a)
			if got := fmt.Sprint(a.Validate()); !strings.HasPrefix(got, want) || strings.Contains(got, "the-token-itself") {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	f(func(*config.AdminAccess) {}, "<nil>")
	f(func(a *config.AdminAccess) { a.Tokens[1].Name = "vera" }, "<nil>")
	f(func(a *config.AdminAccess) { a.Tokens[0].Role = "" }, `tokens[0].role: must be one of viewer, operator, admin, got ""`)
	f(func(a *config.AdminAccess) { a.Tokens[0].Name = "a\n" }, "tokens[0].name: must be 1 to 254 printable")
	f(func(a *config.AdminAccess) { a.Tokens[0].Name = config.Everybody }, `tokens[0].name: must not be "*"`)
	f(func(a *config.AdminAccess) { a.Tokens[0].Hash = "the-token-itself" }, "tokens[0].hash: must be sha256:")
	f(func(a *config.AdminAccess) { a.Tokens[1].Hash = hashOf("viewer") }, "tokens[1].hash: must be unique")
	f(func(a *config.AdminAccess) { a.Tokens = append(a.Tokens, a.Tokens[3]) }, "tokens[4].name: must be unique")
	f(func(a *config.AdminAccess) { a.UserHeader = "" }, "tokens[3].hash: must be set unless user_header is")
	f(func(a *config.AdminAccess) { a.UserHeader = "a b" }, "user_header: must be the name of a header")
	f(func(a *config.AdminAccess) { a.TrustedProxies = nil }, "trusted_proxies: must have the address")
	f(func(a *config.AdminAccess) { a.Tokens = a.Tokens[:3] }, "tokens: must have a name and a role without a hash")
}

// Otherwise, an administrator could open a request, and finish it days after the removal of the token.
func TestRemovedUserCannotFinishARequest(t *testing.T) {
	t.Parallel()

	for _, request := range []string{"POST /keys", "POST /auth/revocations"} {
		synctest.Test(t, func(t *testing.T) {
			var access atomic.Pointer[config.AdminAccess]
			access.Store(team())
			s := startTeam(t, access.Load)

			body := map[string]string{"POST /keys": `{"name": "late"}`, "POST /auth/revocations": `{"jti": "1"}`}[request]
			conn := s.begin(someClient, request, "", bearer("admin"), fmt.Sprint("Content-Length: ", len(body)))
			synctest.Wait()

			access.Store(&config.AdminAccess{Tokens: team().Tokens[:1]})
			_, _ = io.WriteString(conn, body)

			got := s.receive(conn, request)
			if changes := s.options.Audit.Recent(); got.Code != http.StatusUnauthorized || len(changes) > 0 {
				t.Errorf("%s: got status %d and the changes %v, want 401 and none", request, got.Code, changes)
			}
			time.Sleep(time.Second) // until the wrong token no longer delays others
		})
	}
}

func TestRemovedUserCannotActAfterTheStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var access atomic.Pointer[config.AdminAccess]
		access.Store(team())
		started := make(chan struct{})
		s := startWith(t, Options{Access: access.Load, Started: started})

		conn := s.begin(someClient, "POST /keys", `{"name": "late"}`, bearer("admin"))
		synctest.Wait()

		access.Store(&config.AdminAccess{Tokens: team().Tokens[:1]})
		close(started)

		if got := s.receive(conn, "POST /keys"); got.Code != http.StatusUnauthorized {
			t.Errorf("got %d %s, want 401", got.Code, got.Body)
		}
	})
}

// A proxy replaces the header of the user, but may pass trailers on.
func TestTrailerCannotNameAUser(t *testing.T) {
	t.Parallel()

	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	const body = "f\r\n{\"name\": \"eve\"}\r\n0\r\nX-Email: ann@example.com\r\n\r\n"

	for _, announcement := range []string{"Trailer: X-Email", "X-Unannounced: 1"} {
		got := s.sendFrom("192.0.2.1", "POST /keys", body, "Transfer-Encoding: chunked", announcement, ownOrigin)
		if got.Code != http.StatusBadRequest {
			t.Errorf("%s: got %d %s, want 400", announcement, got.Code, got.Body)
		}
	}
}
