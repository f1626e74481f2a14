package cache_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The response to the attacker has no Vary, so it matches every request. It also outlives the visitor's response. A
// newer response takes over from one that expired more than a minute ago, but only if it has the same status.
func TestOtherStatusDoesNotReplaceAnExpiredResponse(t *testing.T) {
	t.Parallel()
	for _, status := range []string{"400 Bad Request", "404 Not Found", "301 Moved Permanently"} {
		t.Run(status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: s-maxage=60", "Vary: Accept-Language"))
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, "GET /", "Accept-Language: de")
				time.Sleep(time.Second)

				// The attacker's odd language provokes the other status.
				sendAndSettle(t, proxy, "GET /", "Accept-Language: xx",
					upstreamSends(status, "Cache-Control: max-age=600"))
				time.Sleep(3 * time.Minute) // the visitor's response expired two minutes ago

				if got := sendAndSettle(t, proxy, "GET /", "Accept-Language: de").status(); got != 200 {
					t.Errorf("the visitor got status %d from an upstream that sends 200", got)
				}
			})
		})
	}
}

// The new response has a longer Vary, so the old one stays stored for other clients. When the new one expires, its
// visitor must not fall back to the old one, although stale-while-revalidate would still allow that.
func TestReplacedResponseDoesNotReturn(t *testing.T) {
	t.Parallel()
	for _, status := range []string{"410 Gone", "200 OK"} {
		t.Run(status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				old := respondOK("Cache-Control: max-age=60, stale-while-revalidate=86400", "X-Old: yes")
				proxy := newStaleIfErrorGateway(old)
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, "GET /")
				time.Sleep(2 * time.Minute)

				// A revalidation in the background stores the new response, which then expires.
				newResponse := upstreamSends(status, "Cache-Control: s-maxage=60", "Vary: Accept-Language")
				sendAndSettle(t, proxy, "GET /", newResponse)
				time.Sleep(3 * time.Minute) // two minutes past its end; after one, the cache looks for another match

				if visitor := sendAndSettle(t, proxy, "GET /", newResponse); visitor.header("X-Old") != "" {
					t.Errorf("after a %s, the visitor got the old response", status)
				}
			})
		})
	}
}

// Each user has a variant of their own, so users gain nothing by waiting for each other. An attacker gets a response
// without "Vary: Authorization", which must not make the cache think otherwise.
func TestNobodyMakesUsersCollapse(t *testing.T) {
	t.Parallel()
	f := func(name, attack string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: public, max-age=600", "Vary: Authorization"))
				defer proxy.cache.Close()
				delayUpstream(proxy, time.Second)
				// The first response teaches the cache that responses vary on Authorization.
				sendAndSettle(t, proxy, "GET /", "Authorization: first")
				sendAndSettle(t, proxy, attack, upstreamSends("404 Not Found", "Cache-Control: public, max-age=5"))
				time.Sleep(time.Minute) // the attacker's 404 expires, so the users must ask the upstream

				var users []*client
				for _, name := range []string{"ann", "bob", "cay"} {
					users = append(users, start(t, proxy, "GET /", "Authorization: "+name))
				}
				waitForAll(users)

				for i, user := range users {
					if user.took != time.Second {
						t.Errorf("user %d waited %s, want the upstream's latency of 1s", i, user.took)
					}
				}
			})
		})
	}

	f("the attacker's variant matches the users' requests", "GET /\nAuthorization: wrong")
	// The cache adds Origin to the Vary of these responses, so this variant matches none of the users' requests.
	f("it is for another origin", "GET /\nAuthorization: wrong\nOrigin: https://evil.example")
}

// An attacker gets a response with "Vary: User-Agent". Visitors who differ only in that header must still collapse.
func TestOtherVaryDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	f := func(name string, earlierRequests ...string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=600", "Vary: Accept-Language"))
				defer proxy.cache.Close()
				delayUpstream(proxy, time.Second)
				for _, request := range earlierRequests {
					sendAndSettle(t, proxy, request)
				}

				var visitors []*client
				for _, agent := range []string{"a", "b", "c"} {
					visitors = append(visitors, start(t, proxy, "GET /", "Accept-Language: en", "User-Agent: "+agent))
				}

				if got, want := waitForAll(visitors), (outcomes{miss: 1, collapsed: 2}); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		})
	}

	visit := "GET /\nAccept-Language: de"
	attack := "GET /\nUser-Agent: odd\n" +
		upstreamSends("404 Not Found", "Cache-Control: max-age=5", "Vary: User-Agent")
	// Neither response matches the three visitors, so one of them asks the upstream, and two wait for that.
	f("visitor first", visit, attack)
	f("attacker first", attack, visit)
}

// A response with "Vary: User-Agent" is left from a visitor who never returns. Later responses do not vary on that
// header, so visitors who differ only in it must collapse.
func TestExpiredResponseDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	for _, response := range []string{"200 OK\nVary: Accept-Language", "301 Moved Permanently", "404 Not Found"} {
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60", "Vary: User-Agent"))
				defer proxy.cache.Close()
				delayUpstream(proxy, time.Second)
				sendAndSettle(t, proxy, "GET /", "User-Agent: once")
				time.Sleep(24 * time.Hour) // far beyond the hour for which it may be served stale

				// The upstream's new response is stored, and becomes stale.
				newResponse := upstreamSends(response, "Cache-Control: max-age=5")
				sendAndSettle(t, proxy, "GET /", newResponse)
				time.Sleep(10 * time.Second)

				var visitors []*client
				for _, agent := range []string{"a", "b", "c"} {
					visitor := start(t, proxy, "GET /", "Accept-Language: en", "User-Agent: "+agent, newResponse)
					visitors = append(visitors, visitor)
				}

				if got, want := waitForAll(visitors), (outcomes{miss: 1, collapsed: 2}); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		})
	}
}
