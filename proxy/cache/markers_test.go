package cache_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// If a URL now yields something that cannot be stored, its old response must not come back during an outage. But what
// one client can provoke removes nothing.
func TestUncacheableResponseRemovesTheStoredOne(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		request  string
		response string
		wantKept bool
	}{
		{name: "a redirect", request: "GET /", response: "302 Found"},
		{name: "a 404", request: "GET /", response: "404 Not Found"},
		{name: "a private response", request: "GET /", response: "200 OK\nCache-Control: private"},
		{name: "a redirect with a cookie", request: "GET /", response: "301 Moved\nSet-Cookie: a=b"},
		{
			// Many applications add a cookie to the same content for each visitor who has no session.
			name:     "a cookie alone",
			request:  "GET /",
			response: "200 OK\nCache-Control: max-age=5\nSet-Cookie: session=new",
			wantKept: true,
		},
		{name: "an error", request: "GET /", response: "400 Bad Request", wantKept: true},
		{
			name:     "a redirect for another variant",
			request:  "GET /\nOrigin: https://other.example",
			response: "302 Found",
			wantKept: true,
		},
		{name: "a redirect for a user", request: "GET /\nCookie: a=b", response: "302 Found", wantKept: true},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=5"))
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, "GET /")
				time.Sleep(2 * time.Minute) // the response becomes stale

				sendAndSettle(t, proxy, test.request, upstreamSends(test.response))

				duringOutage := sendAndSettle(t, proxy, "GET /", upstreamSends(closedConnection))
				if isKept := duringOutage.outcome == cache.Stale; isKept != test.wantKept {
					t.Errorf("the old response is served stale: %t, want %t", isKept, test.wantKept)
				}
			})
		})
	}
}

// A user cannot remove a public response. But after one has found that it is gone, users do not get it any more.
func TestDeletedResponseIsNotRevalidatedLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: public, max-age=60, stale-while-revalidate=3000"))
		defer proxy.cache.Close()
		sendAndSettle(t, proxy, "GET /", "Cookie: a=b")

		// The first request gets the stale 200, and its revalidation in the background finds the 410.
		for i, want := range []int{200, 410, 410} {
			time.Sleep(2 * time.Minute) // longer than max-age, and than the minute of hit-for-pass
			user := sendAndSettle(t, proxy, "GET /", "Cookie: a=b", upstreamSends("410 Gone"))
			if user.status() != want {
				t.Errorf("request %d: got status %d, want %d", i, user.status(), want)
			}
		}
	})
}

// An attacker gets a cacheable response whose Vary differs from the stored one's. When the upstream is down, a visitor
// must still get the good response, and not the attacker's. The cache itself adds Accept-Encoding to the Vary of a
// compressed response, and Origin unless all origins are allowed.
func TestNobodyHidesAResponse(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name            string
		goodHeader      string
		attack          string
		attackersStatus string
	}{
		{
			name:            "an uncompressed response",
			goodHeader:      "Content-Encoding: gzip",
			attack:          "GET /\nAccept-Encoding: gzip, other",
			attackersStatus: "200 OK",
		},
		{
			name:            "a 400 without Vary",
			goodHeader:      "Vary: Accept-Language",
			attack:          "GET /\nAccept-Language: xx\nAccept-Encoding: gzip",
			attackersStatus: "400 Bad Request",
		},
		{
			name:            "a 404 without Vary",
			goodHeader:      "Vary: Accept-Language",
			attack:          "GET /\nAccept-Language: xx\nAccept-Encoding: gzip",
			attackersStatus: "404 Not Found",
		},
		{
			name:            "a response that does not allow all origins",
			goodHeader:      "Access-Control-Allow-Origin: *",
			attack:          "GET /\nOrigin: https://evil.example\nAccept-Encoding: gzip",
			attackersStatus: "200 OK",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const visit = "GET /\nAccept-Language: de\nAccept-Encoding: gzip"
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60", "X-Good: yes", test.goodHeader))
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, visit)
				time.Sleep(time.Minute) // the good response becomes stale

				sendAndSettle(t, proxy, test.attack, upstreamSends(test.attackersStatus, "Cache-Control: max-age=600"))

				visitor := sendAndSettle(t, proxy, visit, upstreamSends(closedConnection))
				if visitor.header("X-Good") != "yes" {
					t.Errorf("the visitor got %s, want the good response", &visitor.response.Header)
				}
			})
		})
	}
}

// Whether the new Vary is shorter, longer or just different, the stale response must not hide the fresh one.
func TestNewResponseIsAHitAfterTheUpstreamChangesItsVary(t *testing.T) {
	t.Parallel()
	for _, newVary := range []string{"Vary:", "Vary: A, B", "Vary: B"} {
		t.Run(testutil.CaseName(newVary), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60", "Vary: A"))
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, "GET /")
				time.Sleep(time.Minute) // the response becomes stale

				sendAndSettle(t, proxy, "GET /", upstreamSends("200 OK", "Cache-Control: max-age=60", newVary))

				if got := sendAndSettle(t, proxy, "GET /").outcome; got != cache.Hit {
					t.Errorf("got a %s, want a hit", got)
				}
			})
		})
	}
}

// A request bypasses the cache if its headers, other than Cookie, have more than 256 commas. Comparing so many values
// with every variant would take milliseconds.
func TestLongListsBypassTheCache(t *testing.T) {
	t.Parallel()
	proxy := newGateway(1*MiB, respondOK("Cache-Control: public, max-age=60"))
	defer proxy.cache.Close()
	f := func(header string, want cache.Outcome) {
		t.Run(header, func(t *testing.T) {
			if got := send(t, proxy, "GET /", header+": "+strings.Repeat("a,", 300)).outcome; got != want {
				t.Errorf("got a %s, want a %s", got, want)
			}
		})
	}

	f("Accept-Encoding", cache.Bypass)
	f("Cookie", cache.Miss) // its commas do not make it a list
}

// The upstream has dropped User-Agent from its Vary, and nobody asks for the first variant again. The cache must expect
// the newer Vary, and collapse requests that differ only in User-Agent.
func TestOldVariantDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		delayUpstream(proxy, time.Second)
		sendAndSettle(t, proxy, "GET /", "User-Agent: once",
			upstreamSends("200 OK", "Cache-Control: max-age=60", "Vary: User-Agent"))
		sendAndSettle(t, proxy, "GET /") // stores a second variant, without Vary
		time.Sleep(time.Minute)          // both become stale

		clients := []*client{
			start(t, proxy, "GET /", "User-Agent: a"),
			start(t, proxy, "GET /", "User-Agent: b"),
		}

		if got, want := waitForAll(clients), (outcomes{miss: 1, collapsed: 1}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// Between the visitors, a client asks for a variant that was never stored. That must not bring back the deleted 200.
func TestOtherResponsesDoNotKeepADeletedResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60, stale-while-revalidate=3000"))
		defer proxy.cache.Close()
		sendAndSettle(t, proxy, "GET /")

		// The first visitor gets the stale 200, and its revalidation in the background finds the 404.
		for i, want := range []int{200, 404, 404} {
			time.Sleep(2 * time.Minute) // longer than max-age, and than the minute of hit-for-pass
			if got := sendAndSettle(t, proxy, "GET /", upstreamSends("404 Not Found")).status(); got != want {
				t.Errorf("visitor %d got status %d, want %d", i, got, want)
			}

			sendAndSettle(t, proxy, "GET /", "Origin: https://other.example", upstreamSends("404 Not Found"))
		}
	})
}

// If two stored responses match a request, the older one wins, unless it is past any stale use by more than a minute.
func TestExpiredVariantHidesNoResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		sendAndSettle(t, proxy, "GET /")
		time.Sleep(2 * time.Hour) // it was fresh for a minute, and of use on errors for an hour

		// The body of this variant is not compressed, so it suits all clients.
		sendAndSettle(t, proxy, "GET /", "Accept-Encoding: gzip")

		if got := sendAndSettle(t, proxy, "GET /").outcome; got != cache.Hit {
			t.Errorf("a request without Accept-Encoding got a %s, want a hit", got)
		}
	})
}

// The attacker's 400 is cacheable and has no Vary, so it would match every visitor if it were stored.
func TestLateErrorReplacesNoResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if string(r.Header.Peek("Cookie")) == "attacker" {
				time.Sleep(4 * time.Second)
				return fillResponse(resp, "400 Bad Request\nCache-Control: public, max-age=600")
			}
			return fillResponse(resp, "200 OK\nCache-Control: public, max-age=600\nVary: Accept-Language")
		})
		defer proxy.cache.Close()

		// The good response is stored while the attacker's request is still in flight.
		attacker := start(t, proxy, "GET /", "Cookie: attacker")
		sendAndSettle(t, proxy, "GET /")
		attacker.wait()

		if got := sendAndSettle(t, proxy, "GET /").status(); got != 200 {
			t.Errorf("a visitor got status %d, want 200", got)
		}
	})
}

func TestCacheBustingURLsDoNotEvictResponsesOfUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: public, max-age=600", "Vary: Authorization"))
		defer proxy.cache.Close()
		users := []string{"Authorization: ann", "Authorization: bob"}
		for _, user := range users {
			sendAndSettle(t, proxy, "GET /me", user)
		}

		// A response counts as more than 1.5 KiB, so 1,000 of them overflow the cache of 1 MiB.
		// The users keep asking, in turns, which must protect their URL from eviction.
		for i := range 1000 {
			sendAndSettle(t, proxy, fmt.Sprint("GET /invented/", i))

			if got := sendAndSettle(t, proxy, "GET /me", users[i%2]).outcome; got != cache.Hit {
				t.Fatalf("after %d invented URLs, a user got a %s, want a hit", i+1, got)
			}
		}
	})
}

// After an uncacheable response, the next request is forwarded (hit-for-pass). Its Cache-Status must still tell an
// operator why the URL is not cached.
func TestHitForPassKeepsItsReason(t *testing.T) {
	t.Parallel()
	tests := []struct {
		upstream       forwardFunc
		firstRequest   string
		secondRequest  string
		secondResponse string // if it differs from the first
		wantDetail     string
	}{
		{
			// The gateway sets X-Real-IP later, so the cache cannot select a variant by it.
			upstream:      respondOK("Cache-Control: max-age=60", "Vary: X-Real-IP"),
			firstRequest:  "GET /",
			secondRequest: "GET /",
			wantDetail:    "vary",
		},
		{
			// The response to a user is not public. Here and in the next case, the second status cannot be stored
			// either, but must not replace the first reason.
			upstream:       respondOK("Cache-Control: max-age=60"),
			firstRequest:   "GET /\nCookie: a=b",
			secondRequest:  "GET /\nCookie: a=b\nRange: bytes=0-",
			secondResponse: "206 Partial",
			wantDetail:     "credentials",
		},
		{
			upstream:       respondOK("Cache-Control: private"),
			firstRequest:   "GET /",
			secondRequest:  "GET /\nIf-None-Match: *",
			secondResponse: "304 Not Modified",
			wantDetail:     "private",
		},
		{
			upstream:       respondOK("Cache-Control: private"),
			firstRequest:   "GET /",
			secondRequest:  "GET /",
			secondResponse: "200 OK\nCache-Control: no-store", // a reason of its own wins
			wantDetail:     "no-store",
		},
		{
			upstream: func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "max-age=60")
				// This gateway stores bodies of up to 32 KiB.
				resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 1*MiB)), unknownLength)
				return nil
			},
			firstRequest:  "GET /",
			secondRequest: "GET /",
			wantDetail:    "size",
		},
	}

	for _, test := range tests {
		t.Run(test.wantDetail, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(test.upstream)
				defer proxy.cache.Close()
				send(t, proxy, test.firstRequest).readBody()
				synctest.Wait()

				second := sendAndSettle(t, proxy, test.secondRequest, upstreamSends(test.secondResponse))

				if got := second.header("Cache-Status"); !strings.HasSuffix(got, "; detail="+test.wantDetail) {
					t.Errorf("got Cache-Status: %s, want the detail %s", got, test.wantDetail)
				}
			})
		})
	}
}
