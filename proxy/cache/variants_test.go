package cache_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The response to the attacker has no Vary, and a longer lifetime than the stored response.
func TestOtherStatusDoesNotReplaceAnExpiredResponse(t *testing.T) {
	t.Parallel()
	for _, status := range []string{"400 Bad Request", "404 Not Found", "301 Moved Permanently"} {
		t.Run(status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("s-maxage=60|Vary: Accept-Language")
				defer g.cache.Close()
				sendAndWait(t, g, "GET\nAccept-Language: de")
				time.Sleep(time.Second)
				sendAndWait(t, g, "GET\nAccept-Language: xx\nRespond: "+status+"|Cache-Control: max-age=600")
				time.Sleep(3 * time.Minute)
				if _, resp := sendAndWait(t, g, "GET\nAccept-Language: de"); resp.StatusCode() != 200 {
					t.Errorf("the visitor got status %d from an upstream that sends 200", resp.StatusCode())
				}
			})
		})
	}
}

// The new response has a longer Vary, so the old response stays for other clients.
func TestReplacedResponseDoesNotReturn(t *testing.T) {
	t.Parallel()
	for _, status := range []string{"410 Gone", "200 OK"} {
		t.Run(status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=60, stale-while-revalidate=86400|X-Old: yes")
				defer g.cache.Close()
				visit := "GET\nRespond: " + status + "|Cache-Control: s-maxage=60|Vary: Accept-Language"
				sendAndWait(t, g, "GET")
				time.Sleep(2 * time.Minute)
				sendAndWait(t, g, visit) // triggers a background revalidation
				time.Sleep(3 * time.Minute)
				if _, resp := sendAndWait(t, g, visit); len(resp.Header.Peek("X-Old")) > 0 {
					t.Errorf("after a %s, the visitor got the old response", status)
				}
			})
		})
	}
}

// The response to the attacker lacks "Vary: Authorization". It matches the users' requests only if the attacker sends
// no Origin.
func TestNobodyMakesUsersCollapse(t *testing.T) {
	t.Parallel()
	for _, origin := range []string{"\nOrigin: https://evil.example", ""} {
		t.Run(testutil.CaseName(origin), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("public, max-age=600|Vary: Authorization")
				defer g.cache.Close()
				delayUpstream(g)
				sendAndWait(t, g, "GET\nAuthorization: first")
				sendAndWait(t, g, "GET\nAuthorization: wrong"+origin+
					"\nRespond: 404 Not Found|Cache-Control: public, max-age=5")
				time.Sleep(time.Minute)
				var users []*client
				for i := range byte(3) {
					users = append(users, connectMany(g, 1, "Authorization", fmt.Sprint("user", i))...)
				}
				count(users)
				for i, user := range users {
					if user.took != time.Second {
						t.Errorf("%q: user %d waited %s, want 1s", origin, i, user.took)
					}
				}
			})
		})
	}
}

// The attacker and the visitor get responses with different Vary headers, in either order.
func TestOtherVaryDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	const (
		visit  = "GET\nAccept-Language: de"
		attack = "GET\nUser-Agent: odd\nRespond: 404 Not Found|Cache-Control: max-age=5|Vary: User-Agent"
	)
	for name, requests := range map[string][2]string{
		"visitor first":  {visit, attack},
		"attacker first": {attack, visit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=600|Vary: Accept-Language")
				defer g.cache.Close()
				delayUpstream(g)
				sendAndWait(t, g, requests[0])
				sendAndWait(t, g, requests[1])
				var visitors []*client
				for i := range byte(3) {
					visitor := connectMany(g, 1, "Accept-Language", "en", "User-Agent", fmt.Sprint(i))
					visitors = append(visitors, visitor...)
				}
				if n := count(visitors); n[cache.Collapsed] != 2 {
					t.Errorf("after %q: got %v, want one request for all", requests, n)
				}
			})
		})
	}
}

// A stored response with "Vary: User-Agent" is left from a visitor who never returns. Later responses do not vary on
// that header.
func TestExpiredResponseDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	for _, response := range []string{"200 OK|Vary: Accept-Language", "301 Moved Permanently", "404 Not Found"} {
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=60|Vary: User-Agent")
				defer g.cache.Close()
				delayUpstream(g)
				sendAndWait(t, g, "GET\nUser-Agent: once")
				time.Sleep(24 * time.Hour)
				response += "|Cache-Control: max-age=5"
				sendAndWait(t, g, "GET\nRespond: "+response)
				time.Sleep(10 * time.Second)
				var visitors []*client
				for i := range byte(3) {
					visitor := connectMany(g, 1, "Accept-Language", "en", "User-Agent", fmt.Sprint(i),
						"Respond", response)
					visitors = append(visitors, visitor...)
				}
				if n := count(visitors); n[cache.Collapsed] != 2 {
					t.Errorf("%s: got %v, want one request for all", response, n)
				}
			})
		})
	}
}
