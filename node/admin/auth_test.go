package admin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// testPort is a protected handler whose clock the test sets. The handler responds with "inside".
type testPort struct {
	http.Handler
	auth  *authenticator
	clock *testutil.Clock
	logs  testutil.Buffer
}

func newTestPort(token string) *testPort {
	d := &testPort{clock: testutil.NewClock(time.Unix(1_700_000_000, 0))}
	d.auth = newAuthenticator(Options{Addr: "gateway.internal:9901", AllowedHosts: []string{"gateway.example"}, Access: withToken(token), Log: zerolog.New(&d.logs), Now: d.clock.Now})
	mux := http.NewServeMux()
	mux.HandleFunc("GET /login", page("login.html"))
	mux.HandleFunc("GET "+pagePath+"{file}", pageFile)
	mux.HandleFunc("POST /login", d.auth.login)
	mux.HandleFunc("POST /logout", d.auth.logout)
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("inside")) })
	d.Handler = d.auth.requireAuth(mux)
	return d
}

// send makes a request to 127.0.0.1:9901; headers are "Name: value".
func (d *testPort) send(method, path, form string, headers ...string) *http.Response {
	req := httptest.NewRequest(method, "http://127.0.0.1:9901"+path, strings.NewReader(form))
	if form != "" {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
		if name == "Host" {
			req.Host = value
		}
	}
	w := httptest.NewRecorder()
	d.ServeHTTP(w, req)
	return w.Result()
}

const (
	ownOrigin  = "Origin: http://127.0.0.1:9901"
	otherToken = "another-token-for-the-test"
)

// logIn returns the Cookie header of a new session.
func (d *testPort) logIn(t *testing.T) string {
	t.Helper()
	resp := d.send("POST", "/login", url.Values{"token": {adminToken}}.Encode(), ownOrigin)
	cookies := resp.Cookies()
	if resp.StatusCode != http.StatusSeeOther || len(cookies) != 1 {
		t.Fatalf("login answers %d with cookies %v", resp.StatusCode, cookies)
	}
	return "Cookie: " + sessionCookie + "=" + cookies[0].Value
}

// Any page that the operator has open could otherwise slow the node down.
func TestOtherWebsitesCannotStartProfiles(t *testing.T) {
	t.Parallel()
	d := newTestPort("")
	for site, want := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		t.Run(site, func(t *testing.T) {
			if got := d.send("GET", "/debug/pprof/profile", "", "Sec-Fetch-Site: "+site).StatusCode; got != want {
				t.Errorf("Sec-Fetch-Site: %s: got status %d, want %d", site, got, want)
			}
		})
	}
	if got := d.send("GET", "/debug/pprof/profile", "").StatusCode; got != 200 {
		t.Errorf("not a browser: got status %d, want 200", got)
	}
}

func TestLogin(t *testing.T) {
	t.Parallel()
	d := newTestPort(adminToken)
	f := func(want int, token, origin string) {
		t.Helper()
		t.Run(testutil.CaseName(token, origin), func(t *testing.T) {
			t.Helper()
			resp := d.send("POST", "/login", url.Values{"token": {token}}.Encode(), origin)
			if resp.StatusCode != want || (len(resp.Cookies()) == 1) != (want == http.StatusSeeOther) {
				t.Errorf("token %.8q, %s: %d with cookies %v, want %d", token, origin, resp.StatusCode, resp.Cookies(), want)
			}
		})
	}
	f(303, adminToken, ownOrigin)
	f(401, "", ownOrigin)
	f(401, otherToken, ownOrigin)
	f(401, adminToken+"x", ownOrigin)
	f(401, adminToken+strings.Repeat("x", maxLoginBytes), ownOrigin)
	f(403, adminToken, "Origin: https://evil.example")
	f(403, adminToken, "Origin: null")
	f(403, adminToken, "X-No-Origin: 1")
	if strings.Contains(d.logs.String(), adminToken) || strings.Contains(d.logs.String(), otherToken) {
		t.Errorf("the log holds a token: %s", d.logs.String())
	}

	cookie := d.send("POST", "/login", url.Values{"token": {adminToken}}.Encode(), ownOrigin).Cookies()[0]
	if !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode || cookie.Path != "" || cookie.Secure || strings.Contains(cookie.Value, adminToken) {
		t.Errorf("cookie is %v", cookie)
	}
	tls := d.send("POST", "/login", url.Values{"token": {adminToken}}.Encode(), "Host: gateway.internal", "Origin: https://gateway.internal")
	if c := tls.Cookies(); len(c) != 1 || !c[0].Secure {
		t.Errorf("behind TLS the cookie is %v", c)
	}
}

func TestSession(t *testing.T) {
	t.Parallel()
	d := newTestPort(adminToken)
	cookie := d.logIn(t)
	expect := func(want int, method string, headers ...string) {
		t.Helper()
		if resp := d.send(method, "/cluster", "", headers...); resp.StatusCode != want {
			t.Errorf("%s %q: %d, want %d", method, headers, resp.StatusCode, want)
		}
	}
	expect(200, "GET", cookie)
	expect(200, "POST", cookie, ownOrigin)
	expect(403, "POST", cookie) // browsers always send an Origin with a POST
	expect(403, "POST", cookie, "Origin: https://evil.example")
	expect(403, "POST", cookie, "Origin: http://127.0.0.1:9902")
	expect(403, "POST", cookie, "Origin: null")
	expect(403, "DELETE", cookie, "Origin: http://localhost:9901")
	expect(200, "POST", cookie, "Authorization: Bearer "+adminToken)
	expect(401, "GET", cookie, "Authorization: Bearer wrong") // the cookie is ignored
	expect(401, "GET", cookie+"x")
	expect(401, "GET", "Cookie: "+sessionCookie+"="+adminToken)
	expect(401, "GET", "Cookie: "+sessionCookie+"=")
	d.clock.Advance(sessionTTL - time.Second)
	expect(200, "GET", cookie)
	d.clock.Advance(time.Second)
	expect(401, "GET", cookie)

	d.clock.Advance(-time.Minute)
	expect(200, "GET", cookie)
	if resp := newTestPort(adminToken).send("GET", "/cluster", "", cookie); resp.StatusCode != 200 {
		t.Errorf("a session of another node with the same token: %d", resp.StatusCode)
	}
	if resp := newTestPort(otherToken).send("GET", "/cluster", "", cookie); resp.StatusCode != 401 {
		t.Errorf("a session of a node with another token: %d", resp.StatusCode)
	}
	out := d.send("POST", "/logout", "", d.logIn(t), ownOrigin)
	if c := out.Cookies(); len(c) != 1 || c[0].MaxAge >= 0 || c[0].Value != "" {
		t.Errorf("logout sets %v", c)
	}
}

// All redirects are relative, because a proxy may serve the port under a prefix.
func TestBrowsersAreRedirectedToTheLogin(t *testing.T) {
	t.Parallel()
	d := newTestPort(adminToken)
	f := func(path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := d.send("GET", path, "", "Accept: text/html,*/*;q=0.8")
			if resp.StatusCode != 303 || resp.Header.Get("Location") != want {
				t.Errorf("%s: got %d to %q, want %q", path, resp.StatusCode, resp.Header.Get("Location"), want)
			}
		})
	}
	f("/", "login")
	f("/cluster", "login")
	f("/debug/pprof/", "../../login")
	f("//evil.example/", "../../login")
	if to := d.send("POST", "/login", url.Values{"token": {adminToken}}.Encode(), ownOrigin).Header.Get("Location"); to != "./" {
		t.Errorf("the login redirects to %q", to)
	}
	if to := d.send("POST", "/logout", "", d.logIn(t), ownOrigin).Header.Get("Location"); to != "login" {
		t.Errorf("the logout redirects to %q", to)
	}
	wrong := d.send("POST", "/login", "token=x", ownOrigin)
	if body, _ := io.ReadAll(wrong.Body); !strings.Contains(string(body), "not the admin token") {
		t.Errorf("the response to a wrong token is %q", body)
	}
}

func TestHostIsChecked(t *testing.T) {
	t.Parallel()
	d := newTestPort("")
	f := func(host string, want int) {
		t.Helper()
		t.Run(testutil.CaseName(host), func(t *testing.T) {
			t.Helper()
			if resp := d.send("GET", "/cluster", "", "Host: "+host); resp.StatusCode != want {
				t.Errorf("%q: %d, want %d", host, resp.StatusCode, want)
			}
		})
	}
	f("127.0.0.1:9901", 200)
	f("10.0.0.1", 200)
	f("[::1]:9901", 200)
	f("localhost:9901", 200)
	f("gateway.internal:9901", 200)
	f("GATEWAY.internal", 200)
	f("gateway.example", 200) // one of admin.allowed_hosts
	f("www.gateway.example", 421)
	f("rebound.example:9901", 421) // DNS rebinding: another name for the same address
	f("127.0.0.1.rebound.example", 421)
	f("localhost.rebound.example:9901", 421)
	f("gateway.internal.rebound.example", 421)
}

func TestReadOnlyWithoutToken(t *testing.T) {
	t.Parallel()
	d := newTestPort("")
	for path, want := range map[string]int{"/cluster": 403, "/login": 403, "/logout": 403} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			if resp := d.send("POST", path, "token=", ownOrigin, "Authorization: Bearer "); resp.StatusCode != want {
				t.Errorf("POST %s: %d, want %d", path, resp.StatusCode, want)
			}
		})
	}
}

func TestEveryResponseHasSecurityHeaders(t *testing.T) {
	t.Parallel()
	d := newTestPort(adminToken)
	for _, resp := range []*http.Response{
		d.send("GET", "/login", ""), d.send("GET", "/cluster", ""), d.send("GET", "/cluster", "", "Authorization: Bearer "+adminToken),
		d.send("GET", "/", "", "Host: evil.example"), d.send("POST", "/login", "token=x", ownOrigin),
	} {
		for name, want := range map[string]string{
			"X-Content-Type-Options": "nosniff", "Cache-Control": "no-store", "X-Frame-Options": "DENY", "Content-Security-Policy": contentSecurityPolicy,
		} {
			if got := resp.Header.Get(name); got != want {
				t.Errorf("%d: %s is %q, want %q", resp.StatusCode, name, got, want)
			}
		}
	}
	if strings.Contains(contentSecurityPolicy, "unsafe") {
		t.Error("the policy allows inline code")
	}
}

// Somebody who tries many tokens must not fill the log.
func TestFailedLoginsAreLoggedAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestPort(adminToken)
		for second := 1; second <= 3; second++ {
			for range 10 {
				d.send("GET", "/cluster", "", "Authorization: Bearer "+otherToken)
			}
			if got, want := strings.Count(d.logs.String(), "wrong admin token"), 5*second; got != want {
				t.Errorf("%d lines after %d s, want %d", got, second, want)
			}
			time.Sleep(time.Second + time.Millisecond)
		}
	})
}
