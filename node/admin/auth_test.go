package admin

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Any page that the operator has open could otherwise slow the node down.
func TestOtherWebsitesCannotStartProfiles(t *testing.T) {
	t.Parallel()
	d := start(t, "")
	for site, want := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		t.Run(site, func(t *testing.T) {
			if got := d.send("GET /debug/pprof/cmdline", "", "Sec-Fetch-Site: "+site).Code; got != want {
				t.Errorf("Sec-Fetch-Site: %s: got status %d, want %d", site, got, want)
			}
		})
	}
	if got := d.send("GET /debug/pprof/cmdline", "").Code; got != 200 {
		t.Errorf("not a browser: got status %d, want 200", got)
	}
}

func TestLogin(t *testing.T) {
	t.Parallel()
	d := start(t, adminToken)
	f := func(want int, token, origin string) {
		t.Helper()
		t.Run(testutil.CaseName(token, origin), func(t *testing.T) {
			t.Helper()
			resp := d.send("POST /login", url.Values{"token": {token}}.Encode(), formType, origin)
			if resp.Code != want || (len(resp.Cookies) == 1) != (want == http.StatusSeeOther) {
				t.Errorf("token %.8q, %s: %d with cookies %v, want %d", token, origin, resp.Code, resp.Cookies, want)
			}
		})
	}
	f(303, adminToken, ownOrigin)
	f(401, "", ownOrigin)
	f(401, otherToken, ownOrigin)
	f(401, adminToken+"x", ownOrigin)
	f(401, adminToken+strings.Repeat("x", maxBodyBytes), ownOrigin)
	f(403, adminToken, "Origin: https://evil.example")
	f(403, adminToken, "Origin: null")
	f(403, adminToken, "X-No-Origin: 1")
	if got := d.send("POST /login?token="+adminToken, "", ownOrigin, formType); got.Code != 401 {
		t.Errorf("a token in the URL, which proxies log: got status %d, want 401", got.Code)
	}
	if strings.Contains(d.logs.String(), adminToken) || strings.Contains(d.logs.String(), otherToken) {
		t.Errorf("the log holds a token: %s", d.logs.String())
	}

	cookie := d.send("POST /login", url.Values{"token": {adminToken}}.Encode(), formType, ownOrigin).Cookies[0]
	if !cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode || cookie.Path != "" || cookie.Secure || strings.Contains(cookie.Value, adminToken) {
		t.Errorf("cookie is %v", cookie)
	}
	tls := d.send("POST /login", url.Values{"token": {adminToken}}.Encode(), formType, "Host: gateway.internal", "Origin: https://gateway.internal")
	if c := tls.Cookies; len(c) != 1 || !c[0].Secure {
		t.Errorf("behind TLS the cookie is %v", c)
	}
}

func TestSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testSession)
}

func testSession(t *testing.T) {
	d := start(t, adminToken)
	cookie := d.logIn(adminToken)
	expect := func(want int, request string, headers ...string) {
		t.Helper()
		if resp := d.send(request, "", headers...); resp.Code != want {
			t.Errorf("%s %q: %d, want %d", request, headers, resp.Code, want)
		}
	}
	expect(200, "GET /cluster", cookie)
	expect(303, "POST /logout", cookie, ownOrigin)
	expect(403, "POST /logout", cookie) // browsers always send an Origin with a POST
	expect(403, "POST /logout", cookie, "Origin: https://evil.example")
	expect(403, "POST /logout", cookie, "Origin: http://127.0.0.1:9902")
	expect(403, "POST /logout", cookie, "Origin: null")
	expect(403, "DELETE /keys/a", cookie, "Origin: http://localhost:9901")
	expect(303, "POST /logout", cookie, "Authorization: Bearer "+adminToken)
	expect(401, "GET /cluster", cookie, "Authorization: Bearer wrong") // the cookie is ignored
	expect(401, "GET /cluster", cookie+"x")
	expect(401, "GET /cluster", "Cookie: "+sessionCookie+"="+adminToken)
	expect(401, "GET /cluster", "Cookie: "+sessionCookie+"=")
	d.clock.Advance(sessionTTL - time.Second)
	expect(200, "GET /cluster", cookie)
	d.clock.Advance(time.Second)
	expect(401, "GET /cluster", cookie)

	d.clock.Advance(-time.Minute)
	expect(200, "GET /cluster", cookie)
	if resp := start(t, adminToken).send("GET /cluster", "", cookie); resp.Code != 200 {
		t.Errorf("a session of another node with the same token: %d", resp.Code)
	}
	if resp := start(t, otherToken).send("GET /cluster", "", cookie); resp.Code != 401 {
		t.Errorf("a session of a node with another token: %d", resp.Code)
	}
	out := d.send("POST /logout", "", d.logIn(adminToken), ownOrigin)
	if c := out.Cookies; len(c) != 1 || c[0].MaxAge >= 0 || c[0].Value != "" {
		t.Errorf("logout sets %v", c)
	}
}

// All redirects are relative, because a proxy may serve the port under a prefix.
func TestBrowsersAreRedirectedToTheLogin(t *testing.T) {
	t.Parallel()
	d := start(t, adminToken)
	f := func(path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			resp := d.send("GET "+path, "", "Accept: text/html,*/*;q=0.8")
			if resp.Code != 303 || resp.Header.Get("Location") != want {
				t.Errorf("%s: got %d to %q, want %q", path, resp.Code, resp.Header.Get("Location"), want)
			}
		})
	}
	f("/", "login")
	f("/cluster", "login")
	f("/debug/pprof/", "../../login")
	f("//evil.example/", "../../login")
	if to := d.send("POST /login", url.Values{"token": {adminToken}}.Encode(), formType, ownOrigin).Header.Get("Location"); to != "./" {
		t.Errorf("the login redirects to %q", to)
	}
	if to := d.send("POST /logout", "", d.logIn(adminToken), ownOrigin).Header.Get("Location"); to != "login" {
		t.Errorf("the logout redirects to %q", to)
	}
	wrong := d.send("POST /login", "token=x", formType, ownOrigin)
	if !strings.Contains(wrong.Body, "not the admin token") {
		t.Errorf("the response to a wrong token is %q", wrong.Body)
	}
}

func TestHostIsChecked(t *testing.T) {
	t.Parallel()
	d := start(t, "")
	f := func(host string, want int) {
		t.Helper()
		t.Run(testutil.CaseName(host), func(t *testing.T) {
			t.Helper()
			if resp := d.send("GET /cluster", "", "Host: "+host); resp.Code != want {
				t.Errorf("%q: %d, want %d", host, resp.Code, want)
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
	d := start(t, "")
	for path, want := range map[string]int{"/cluster": 403, "/login": 403, "/logout": 403} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			if resp := d.send("POST "+path, "token=", ownOrigin, "Authorization: Bearer "); resp.Code != want {
				t.Errorf("POST %s: %d, want %d", path, resp.Code, want)
			}
		})
	}
}

func TestEveryResponseHasSecurityHeaders(t *testing.T) {
	t.Parallel()
	d := start(t, adminToken)
	for _, resp := range []response{
		d.send("GET /login", ""), d.send("GET /cluster", ""), d.send("GET /cluster", "", "Authorization: Bearer "+adminToken),
		d.send("GET /nothing", "", bearer(adminToken)), d.send("HEAD /events", "", bearer(adminToken)),
		d.send("GET /debug/pprof/", "", bearer(adminToken)), d.send("BAN /", ""),
		d.send("GET /", "", "Host: evil.example"), d.send("POST /login", "token=x", formType, ownOrigin),
	} {
		for name, want := range map[string]string{
			"X-Content-Type-Options":  "nosniff",
			"Cache-Control":           "no-store",
			"X-Frame-Options":         "DENY",
			"Content-Security-Policy": contentSecurityPolicy,
		} {
			if got := strings.Join(resp.Header.Values(name), ", "); got != want {
				t.Errorf("%d: %s is %q, want %q", resp.Code, name, got, want)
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
		d := start(t, adminToken)
		for second := 1; second <= 3; second++ {
			for range 10 {
				d.send("GET /cluster", "", "Authorization: Bearer "+otherToken)
			}
			if got, want := strings.Count(d.logs.String(), "wrong admin token"), 5*second; got != want {
				t.Errorf("%d lines after %d s, want %d", got, second, want)
			}
			time.Sleep(time.Second + time.Millisecond)
		}
	})
}
