package admin

import (
	"fmt"
	"net/http"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An attacker can try tokens over many connections, and need not wait for the responses. So after each wrong token, the
// next from that address is checked only 50 ms later (failureDelay).
func TestFailedLoginsAreThrottled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, adminToken)
		const attacker, attempts = "203.0.113.1", 100
		// Find an address that does not wait behind the same lock as the attacker.
		other := attacker
		for i := 2; port.lockFor(other) == port.lockFor(attacker); i++ { // some addresses share a lock
			other = fmt.Sprintf("203.0.113.%d", i)
		}

		began := time.Now()
		var guessing sync.WaitGroup
		for range attempts {
			guessing.Go(func() {
				if got := port.login(attacker, otherToken); got != http.StatusUnauthorized {
					t.Errorf("a wrong token: got status %d, want 401", got)
				}
			})
		}
		synctest.Wait()

		expect := func(who, from string, longest time.Duration) {
			t.Helper()
			start := time.Now()
			if got := port.login(from, adminToken); got != http.StatusSeeOther || time.Since(start) > longest {
				t.Errorf("%s: got status %d after %v, want 303 after at most %v", who, got, time.Since(start), longest)
			}
		}

		// Another address need not wait. The attacker's address waits behind the attempts, but is not locked out.
		expect("the operator", other, 0)
		expect("the operator with the address of the attacker", attacker, attempts*failureDelay)

		// The 100 attempts have 99 pauses between them.
		guessing.Wait()
		if got := time.Since(began); got < (attempts-1)*failureDelay {
			t.Errorf("%d tokens are checked within %v, want %v between any two", attempts, got, failureDelay)
		}
	})
}

// The key of a session cookie is derived from its token, so anybody can try tokens as cookies.
func TestTokensInCookiesAreThrottledAndLogged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		port := start(t, adminToken)
		right := port.logIn(adminToken)
		wrong := start(t, otherToken).logIn(otherToken)

		// A session that has expired is no attempt.
		port.clock.Advance(sessionTTL)
		port.send("GET /cluster", "", right)
		if line := port.logs.Line("wrong admin token"); line != "" {
			t.Errorf("an expired session is logged: %s", line)
		}
		port.clock.Advance(-sessionTTL)

		// The right cookie waits too. Otherwise, an attacker would not need to wait for the wrong ones.
		const attempts = 20
		began := time.Now()
		for range attempts {
			go port.send("GET /cluster", "", wrong)
		}
		synctest.Wait()
		status := port.send("GET /cluster", "", right).Code

		if took := time.Since(began); status != http.StatusOK || took < attempts*failureDelay {
			t.Errorf("got status %d after %v, want 200 after %v", status, took, attempts*failureDelay)
		}
		if port.logs.Line("wrong admin token") == "" {
			t.Error("the attempts are not logged")
		}
	})
}

// lockFor returns the lock behind which the logins from an address wait.
func (p *testPort) lockFor(from string) chan struct{} {
	return p.server.auth.throttle.lockFor(netip.MustParseAddr(from))
}

// login sends a token from an address and returns the status.
func (p *testPort) login(from, token string) int {
	return p.sendFrom(from, "POST /login", "token="+token, ownOrigin, formType).Code
}

// One client usually has a whole /64, so it must not get a new allowance for each of its IPv6 addresses.
func TestThrottleCountsIPv6ClientsByTheirNetwork(t *testing.T) {
	t.Parallel()
	for remote, want := range map[string]string{
		"192.0.2.1:4711":              "192.0.2.1",
		"[::ffff:192.0.2.1]:4711":     "192.0.2.1",
		"[2001:db8:1:2:3:4:5:6]:4711": "2001:db8:1:2::",
		"[fe80::1%eth0]:1":            "fe80::",
	} {
		t.Run(testutil.CaseName(remote), func(t *testing.T) {
			if got := clientAddr(netip.MustParseAddrPort(remote).Addr()); got != netip.MustParseAddr(want) {
				t.Errorf("%s counts as %s, want %s", remote, got, want)
			}
		})
	}
}
