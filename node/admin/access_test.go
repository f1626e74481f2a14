package admin

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

func hashOf(token string) secret.String {
	return secret.String(fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(token))))
}

// team has a token for each role, which is the name of the role. 192.0.2.1 is a single sign-on proxy.
func team() *config.AdminAccess {
	return &config.AdminAccess{UserHeader: "X-Email", TrustedProxies: []string{"192.0.2.1"}, Tokens: []config.Account{
		{Name: "vera", Hash: hashOf("viewer"), Role: config.RoleViewer},
		{Name: "otto", Hash: hashOf("operator"), Role: config.RoleOperator},
		{Name: "ada", Hash: hashOf("admin"), Role: config.RoleAdmin},
		{Name: "ann@example.com", Role: config.RoleAdmin},
	}}
}

func startTeam(t *testing.T, access func() *config.AdminAccess) *Server {
	t.Helper()
	return startWith(t, Options{
		Access: access, Cluster: func() any { return nil }, Page: func() any { return map[string]int{"n": 1} },
		FindLimit: func(string, string) (limits.Lookup, error) { return limits.Lookup{}, limits.ErrUnknownLimit },
	})
}

// sendFrom sends a request from an address; headers are "Name: value".
func sendFrom(s *Server, from, request, body string, headers ...string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(request, " ")
	req := httptest.NewRequest(method, "http://127.0.0.1:9901"+path, strings.NewReader(body))
	req.RemoteAddr = from + ":1"
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Add(name, value)
	}
	w := httptest.NewRecorder()
	s.http.Handler.ServeHTTP(w, req)
	return w
}

func TestRoles(t *testing.T) {
	t.Parallel()
	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	tooLarge := strings.Repeat("x", 2<<20) // so nothing is changed
	needs := map[config.Role][]string{
		config.RoleViewer: {"GET /", "GET /whoami", "GET /cluster", "GET /keys", "GET /limits/a", "GET /auth/revocations", "HEAD /events", "POST /route"},
		config.RoleOperator: {
			"POST /cluster/breakers", "POST /limits/a", "POST /cache/purge", "POST /auth/revocations", "DELETE /auth/revocations",
			"GET /config", "GET /debug/pprof/", "GET /debug/pprof/heap", "GET /debug/pprof/cmdline", "GET /debug/pprof/profile?seconds=99",
		},
		config.RoleAdmin: {"POST /keys", "DELETE /keys/a"},
	}
	order := []config.Role{config.RoleViewer, config.RoleOperator, config.RoleAdmin}
	for i, needed := range order {
		for _, request := range needs[needed] {
			for j, role := range order {
				got := sendFrom(s, "192.0.2.9", request, tooLarge, "Authorization: Bearer "+string(role)).Code
				if (got == http.StatusForbidden) != (j < i) || got == http.StatusUnauthorized {
					t.Errorf("%s as %s: got status %d, but it needs the role %s", request, role, got, needed)
				}
			}
		}
	}
}

func TestSingleSignOn(t *testing.T) {
	t.Parallel()
	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	const proxy, ann = "192.0.2.1", "X-Email: ann@example.com"
	expect := func(want int, from, request string, headers ...string) {
		t.Helper()
		if got := sendFrom(s, from, request, `{"user": "eve"}`, headers...); got.Code != want {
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
	for _, c := range s.opts.Audit.Recent() {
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
	accounts, now := compileAccounts(team()), time.Now()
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
	login := sendFrom(s, "192.0.2.9", "POST /login", "token=operator", ownOrigin, "Content-Type: application/x-www-form-urlencoded")
	cookie := "Cookie: " + sessionCookie + "=" + login.Result().Cookies()[0].Value
	expect := func(want string) {
		t.Helper()
		if got := sendFrom(s, "192.0.2.9", "GET /whoami", "", cookie).Body.String(); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect(`"role": "operator"`)
	page := listen(t, s, cookie)
	if _, ok := page.next(); !ok {
		t.Fatal("the page gets no state")
	}
	access.Store(&config.AdminAccess{Tokens: []config.Account{{Name: "otto", Hash: hashOf("next"), Role: config.RoleAdmin}, {Name: "otto", Hash: hashOf("operator"), Role: config.RoleViewer}}})
	expect(`"role": "viewer"`)
	s.Publish()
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
		listen(t, s, "Authorization: Bearer viewer")
	}
	listen(t, s, "Authorization: Bearer operator")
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

// onRead is a body that calls a function when it is read.
type onRead func()

func (f onRead) Read([]byte) (int, error) { f(); return 0, io.EOF }

// Otherwise, an administrator could open a request, and finish it days after the removal of the token.
func TestRemovedUserCannotFinishARequest(t *testing.T) {
	t.Parallel()
	access := team()
	s := startTeam(t, func() *config.AdminAccess { return access })
	for _, path := range []string{"/keys", "/cluster/breakers"} {
		access = team()
		removeAdmin := onRead(func() { access = &config.AdminAccess{Tokens: team().Tokens[:1]} })
		req := httptest.NewRequest(http.MethodPost, "http://127.0.0.1"+path, io.MultiReader(removeAdmin, strings.NewReader(`{"name": "late"}`)))
		req.Header.Set("Authorization", "Bearer admin")
		w := httptest.NewRecorder()
		s.http.Handler.ServeHTTP(w, req)
		if keys, _ := s.opts.Keys.Recent(1); w.Code != http.StatusBadRequest || len(keys) > 0 {
			t.Fatalf("%s: got status %d and the keys %v, want 400 and none", path, w.Code, keys)
		}
	}
}
