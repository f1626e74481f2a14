package admin

import (
	"encoding/base64"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// logOut ends the session of a Cookie header.
func (p *testPort) logOut(cookie string, headers ...string) {
	p.t.Helper()
	if resp := p.send("POST /logout", "", append(headers, cookie, ownOrigin)...); resp.Code != 303 {
		p.t.Fatalf("the logout: got status %d, want 303", resp.Code)
	}
}

// expectSession checks the status of a request with a Cookie header.
func (p *testPort) expectSession(what, cookie string, want int) {
	p.t.Helper()
	if resp := p.send("GET /whoami", "", cookie); resp.Code != want {
		p.t.Errorf("%s: got status %d, want %d", what, resp.Code, want)
	}
}

func TestLogoutEndsOnlyItsSession(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)
	ended := port.logIn(adminToken)
	endedWithToken := port.logIn(adminToken)
	other := port.logIn(adminToken)

	port.logOut(ended)
	port.logOut(endedWithToken, bearer(adminToken))
	port.clock.Advance(sessionTTL - time.Hour)

	port.expectSession("a copy of the cookie", ended, 401)
	port.expectSession("a cookie that was sent beside a token", endedWithToken, 401)
	port.expectSession("another session", other, 200)
	port.expectSession("a new session", port.logIn(adminToken), 200)
}

func TestEndedCookieCannotBeSpelledDifferently(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)
	cookie := port.logIn(adminToken)

	// With the length of this token, the last digit has unused bits, which base64 ignores.
	const digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	last := strings.IndexByte(digits, cookie[len(cookie)-1])
	respelled := cookie[:len(cookie)-1] + string(digits[last^1])
	port.expectSession("the other spelling before the logout", respelled, 200)

	port.logOut(cookie)

	port.expectSession("other unused bits", respelled, 401)
	port.expectSession("padding", cookie+"==", 401)
	port.expectSession("quotes", strings.Replace(cookie, "=", `="`, 1)+`"`, 401)
}

// The name in a cookie is not encrypted, so anybody can edit it.
func TestLogoutOutlivesTheNameOfItsAccount(t *testing.T) {
	t.Parallel()
	var access atomic.Pointer[config.AdminAccess]
	access.Store(team())
	port := startWith(t, Options{Access: access.Load})
	cookie := port.logIn("viewer")
	port.logOut(cookie)

	renamed := team()
	renamed.Tokens[0].Name = "veronica"
	access.Store(renamed)

	encode := func(name string) string { return base64.RawURLEncoding.EncodeToString([]byte(name)) }
	port.expectSession("the edited cookie", strings.Replace(cookie, encode("vera"), encode("veronica"), 1), 401)
}

func TestLogoutClosesTheEventStreamOfItsSession(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)
	cookie := port.logIn(adminToken)
	ended := port.listen(cookie)
	other := port.listen(port.logIn(adminToken))
	ended.next()
	other.next()

	port.logOut(cookie)
	port.server.Publish()

	if _, isOpen := ended.next(); isOpen {
		t.Error("the stream of the ended session has received another state")
	}
	if _, isOpen := other.next(); !isOpen {
		t.Error("the stream of another session is closed")
	}
}

func TestLogoutsInALoopAreBoundedAndHarmNobodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := startWith(t, Options{Access: withTeam()})
		openOfAda := port.logIn("admin")
		endedOfAda := port.logIn("admin")
		port.logOut(endedOfAda)

		var endedOfVera []string
		for range 3 * maxLogouts {
			cookie := port.logIn("viewer")
			port.logOut(cookie)
			endedOfVera = append(endedOfVera, cookie)
			synctest.Wait() // until the port has noticed that the connections are closed, or they would fill it
		}

		for _, cookie := range endedOfVera {
			port.expectSession("an ended session of the viewer", cookie, 401)
			synctest.Wait()
		}
		port.expectSession("a new session of the viewer", port.logIn("viewer"), 200)
		port.expectSession("the ended session of another account", endedOfAda, 401)
		port.expectSession("the open session of another account", openOfAda, 200)

		const want = maxLogouts + 1 // the viewer's full list, and Ada's session
		if got := countLogouts(port.options.Logouts); got != want {
			t.Errorf("%d sessions are stored, want %d", got, want)
		}
		if events := port.options.Audit.Recent(); len(events) > 0 {
			t.Errorf("the logouts have written %d audit events, which evict others", len(events))
		}
	})
}

func TestOnlyValidSessionsAreStored(t *testing.T) {
	t.Parallel()
	port := start(t, adminToken)
	expired := port.logIn(adminToken)
	port.logOut(port.logIn(adminToken))
	port.clock.Advance(sessionTTL)

	valid := port.logIn(adminToken)
	for _, cookie := range []string{valid, valid, expired, "Cookie: " + sessionCookie + "=invented"} {
		port.logOut(cookie, bearer(adminToken))
	}

	if got := countLogouts(port.options.Logouts); got != 1 {
		t.Errorf("%d sessions are stored, want only the valid one", got)
	}
}

// The admin port opens before the node has fetched the state of the cluster.
func TestSessionWaitsForTheLogoutsOfAStartingNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		started := make(chan struct{})
		port := startWith(t, Options{Access: withToken(adminToken), Started: started})
		cookie := port.logIn(adminToken)
		conn := port.begin(someClient, "GET /whoami", "", cookie)
		synctest.Wait()

		_, value, _ := strings.Cut(cookie, "=")
		fetched := port.server.auth.accounts().openSession(value)
		if _, err := port.options.Logouts.end(fetched, port.clock.Now()); err != nil {
			t.Fatal(err)
		}
		close(started)

		if resp := port.receive(conn, "GET /whoami"); resp.Code != 401 {
			t.Errorf("got status %d, want 401", resp.Code)
		}
	})
}

func countLogouts(l *Logouts) (count int) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	for _, lists := range l.lists {
		for _, list := range lists {
			count += len(list.sessions)
		}
	}
	return count
}
