package cache_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Whatever an attacker's requests for another variant yield, visitors must still get their stale response when the
// upstream is down. The Origin header selects a variant.
func TestNobodyKeepsAResponseOutOfTheCache(t *testing.T) {
	t.Parallel()
	// Both may be served stale for an hour: the first by its own directive, the second by the policy.
	for _, cacheControl := range []string{"public, max-age=0, stale-if-error=3600", "max-age=5"} {
		usualResponse := okWith("Cache-Control: " + cacheControl)
		for _, attackersResponse := range []string{usualResponse, "400 Bad Request", okWith("Set-Cookie: a=b")} {
			t.Run(testutil.CaseName(cacheControl, attackersResponse), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					proxy := newStaleIfErrorGateway(respondOK("Cache-Control: " + cacheControl))
					defer proxy.cache.Close()

					// The attacker asks ten times before each visitor. 240 rounds of 30 s take two hours, which is
					// longer than the first response may be served stale.
					for range 240 {
						for range 10 {
							time.Sleep(3 * time.Second)
							send(t, proxy, "GET /", "Origin: https://evil.example", upstreamSends(attackersResponse))
						}
						send(t, proxy, "GET /")
					}

					if visitor := send(t, proxy, "GET /", upstreamSends(closedConnection)); visitor.err != nil {
						t.Errorf("a visitor got the error %q, want the stale response", visitor.err)
					}
				})
			})
		}
	}
}

// An attacker provokes an error that is cacheable, and whose variant also matches the visitors' requests.
func TestErrorDoesNotHideAResponse(t *testing.T) {
	t.Parallel()
	f := func(name, attack, response string) {
		t.Run(name, func(t *testing.T) {
			proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=600", "Vary: Accept-Language"))
			defer proxy.cache.Close()
			send(t, proxy, "GET /", "Accept-Language: de")

			send(t, proxy, attack, upstreamSends(response))

			visitor := send(t, proxy, "GET /", "Accept-Language: de")
			if visitor.outcome != cache.Hit || visitor.status() != 200 {
				t.Errorf("a visitor got a %s with status %d, want a hit with 200", visitor.outcome, visitor.status())
			}
		})
	}

	f("an error without Vary",
		"GET /\nAccept-Language: xx",
		"400 Bad Request\nCache-Control: max-age=600")
	f("a public error for wrong credentials",
		"GET /\nAccept-Language: de\nAuthorization: wrong",
		"401 Unauthorized\nCache-Control: public, max-age=600\nVary: Accept-Language")
}

// Two header lines select the same variant as one combined line. An upstream that read only one of them would poison
// that variant.
func TestUpstreamGetsRepeatedHeadersInOneLine(t *testing.T) {
	t.Parallel()
	upstream := &script{}
	proxy := newGateway(1*MiB, upstream.forward)
	defer proxy.cache.Close()

	send(t, proxy, `GET /
Accept-Language: de ,it
Cookie: a={"b":1}
Accept-Language: EN
Accept-Language: fr`)

	// Languages also get their canonical form: lower case, and no spaces.
	received := &upstream.requests[0].Header
	if got, want := string(received.Peek("Accept-Language")), "de,it,en,fr"; got != want {
		t.Errorf("the upstream got Accept-Language: %s, want %s", got, want)
	}
	// fasthttp cannot parse this cookie. It must survive the copying of the header.
	if got, want := string(received.Peek("Cookie")), `a={"b":1}`; got != want {
		t.Errorf("the upstream got Cookie: %s, want it unchanged: %s", got, want)
	}
}

func TestCacheBustingVariantsAreEvicted(t *testing.T) {
	t.Parallel()
	proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=600"))
	defer proxy.cache.Close()

	// Each Origin selects a variant. An attacker fills all 16 variants of the URL, and uses each ten times.
	for i := range 160 {
		send(t, proxy, "GET /", fmt.Sprint("Origin: https://", i%16))
	}

	// The responses for two other origins are stored all the same, and do not evict each other.
	for _, want := range []cache.Outcome{cache.Miss, cache.Hit} {
		for _, origin := range []string{"https://shop-0", "https://shop-1"} {
			if got := send(t, proxy, "GET /", "Origin: "+origin).outcome; got != want {
				t.Errorf("%s got a %s, want a %s", origin, got, want)
			}
		}
	}
}

// newSlowStreamGateway returns a gateway whose upstream needs a second for the header, and 30 more for a body of 80,000
// bytes without a Content-Length. Responses may be served stale for an hour if the upstream fails.
func newSlowStreamGateway(cacheControl string) *gateway {
	var isAborted atomic.Bool
	proxy := newGateway(4*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		time.Sleep(time.Second)
		resp.Header.Set("Cache-Control", cacheControl)
		body := &pausingBody{parts: []string{"a", strings.Repeat("b", 79_999)}, end: io.EOF}
		resp.SetBodyStream(io.MultiReader(body, endOfBody{&isAborted}), unknownLength)
		return nil
	})
	proxy.abort = func() { isAborted.Store(true) }
	proxy.policy.StaleIfError = time.Hour
	return proxy
}

// endOfBody is an empty reader that fails if the request was aborted.
type endOfBody struct{ isAborted *atomic.Bool }

func (e endOfBody) Read([]byte) (int, error) {
	if e.isAborted.Swap(false) {
		return 0, context.Canceled
	}
	return 0, io.EOF
}

// While a body without a lifetime is arriving, the cache forwards other requests without storing their responses, for
// up to a minute (hitForPassTime). An attacker who disconnects in the body must not leave that marker behind.
func TestDisconnectDuringABodyDoesNotMarkTheURLAsUncacheable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newSlowStreamGateway("max-age=0, stale-if-error=3600")
		defer proxy.cache.Close()

		attacker := send(t, proxy, "GET /")
		attacker.closeBody()
		time.Sleep(40 * time.Second) // after the 30 s of the aborted fetch, but within that minute

		visitor := send(t, proxy, "GET /")
		body := visitor.readBody()

		if got := proxy.cache.Stats().Bytes; got < 80_000 {
			t.Errorf("the cache has %d bytes, want the visitor's body of %d; Cache-Status: %s",
				got, len(body), visitor.header("Cache-Status"))
		}
	})
}

// Once the client has its 304, the fetch no longer counts against its limits, and a body without a length may be
// endless.
func TestFetchOfABodyWithoutLengthIsAbortedWhenItsClientGetsA304(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newSlowStreamGateway("max-age=600")
		defer proxy.cache.Close()

		client := send(t, proxy, "GET /", "If-None-Match: *")
		time.Sleep(time.Minute) // the body would be complete after 30 s

		if got := client.status(); got != 304 {
			t.Errorf("got status %d, want 304", got)
		}
		if got := proxy.cache.Stats().Bytes; got > 0 {
			t.Errorf("%d bytes are stored, want none", got)
		}
	})
}

// The body has no Content-Length, so the first request shows only at its end that it is too large. Later clients must
// not wait 30 s for a leader's body to find that out again.
func TestNobodyWaitsAgainForABodyThatWasTooLarge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newSlowStreamGateway("max-age=600")
		proxy.policy.MaxBody = 70_000 // the body has 80,000 bytes
		defer proxy.cache.Close()
		send(t, proxy, "GET /").readBody()

		clients := startMany(t, proxy, 3, "GET /")

		for i, client := range clients {
			client.wait()
			if client.took != time.Second {
				t.Errorf("client %d got its header after %s, want the upstream's latency of 1s", i, client.took)
			}
			client.readBody() // lets its request end
		}
	})
}

// Headers that a 304 omits or adds must not let one user get the response of another.
func TestRevalidatedResponsesStayPersonal(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		storedVary  string
		headerOf304 string
		wantCookie  string
	}{
		// The stored Vary must still apply, so the response remains for ann alone.
		{name: "a Vary without Authorization", storedVary: "Vary: Authorization", headerOf304: "Vary: Origin"},
		{
			// Only ann gets the cookie. Such a 304 is not stored, so the response stays stale.
			name:        "a cookie",
			storedVary:  "Vary: Origin",
			headerOf304: "Set-Cookie: session=ann",
			wantCookie:  "session=ann",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const public = "Cache-Control: public, max-age=60"
				proxy := newStaleIfErrorGateway(respondOK(public, `ETag: "a"`, test.storedVary))
				defer proxy.cache.Close()
				send(t, proxy, "GET /", "Authorization: ann")
				time.Sleep(time.Minute) // the response becomes stale

				ann := send(t, proxy, "GET /", "Authorization: ann",
					upstreamSends("304 Not Modified", public, test.headerOf304))
				bob := send(t, proxy, "GET /", "Authorization: bob")

				if cookie := ann.header("Set-Cookie"); ann.status() != 200 || cookie != test.wantCookie {
					t.Errorf("ann got %d with the cookie %q, want 200 with %q", ann.status(), cookie, test.wantCookie)
				}
				if bob.outcome != cache.Miss {
					t.Errorf("bob got a %s, want a miss", bob.outcome)
				}
			})
		})
	}
}

// Many handlers send a 304 with little more than the ETag. It revalidates the response, but its other headers may be
// specific to the user.
func TestUsersRevalidateAPublicResponseWithoutAddingTheirHeaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: public, max-age=60", `ETag: "a"`))
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(time.Minute) // the response becomes stale

		send(t, proxy, "GET /", "Cookie: ann", upstreamSends("304 Not Modified", "X-Account: ann"))
		bob := send(t, proxy, "GET /", "Cookie: bob")

		if bob.outcome != cache.Hit || bob.header("X-Account") != "" {
			t.Errorf("bob got a %s with %s, want a hit without the account", bob.outcome, &bob.response.Header)
		}
	})
}

// The cache cannot know that a URL is private before the first response. So another user waits once for the timeout of
// 30 s, but never gets the error.
func TestHangingPrivateResponseDelaysOtherUsersOnlyOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOrHang("Cache-Control: private"))
		defer proxy.cache.Close()

		for round, wantWait := range []time.Duration{30 * time.Second, 0, 0} {
			hanging := start(t, proxy, "GET /", cookieThatHangs)
			other := send(t, proxy, "GET /", "Cookie: other")

			if other.err != nil || other.took != wantWait {
				t.Errorf("round %d: another user waited %s (error %v), want a response after %s",
					round, other.took, other.err, wantWait)
			}

			hanging.wait()
			time.Sleep(time.Hour) // the cache must remember beyond the minute of hit-for-pass
		}
	})
}

// An attacker's request fails. The 20 visitors after it must not inherit the error, nor send a request each.
func TestVisitorsShareOneRequestAfterTheErrorOfOneClient(t *testing.T) {
	t.Parallel()
	expectVisitors := func(t *testing.T, proxy *gateway, requests *atomic.Int32, want outcomes) {
		t.Helper()
		requests.Store(0) // only the visitors' requests count
		if got := waitForAll(startMany(t, proxy, 20, "GET /")); got != want {
			t.Errorf("the visitors got %+v, want %+v", got, want)
		}
		expectRequests(t, requests, 1)
	}

	t.Run("they wait for a request whose connection is closed", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
			defer proxy.cache.Close()
			requests := delayUpstream(proxy, time.Second)

			start(t, proxy, "GET /", upstreamSends(closedConnection))

			expectVisitors(t, proxy, requests, outcomes{miss: 1, collapsed: 19})
		})
	})

	t.Run("they come after a 400 for a stale response", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
			defer proxy.cache.Close()
			requests := delayUpstream(proxy, time.Second)
			send(t, proxy, "GET /")
			time.Sleep(time.Minute) // the response becomes stale

			send(t, proxy, "GET /", upstreamSends("400 Bad Request"))

			expectVisitors(t, proxy, requests, outcomes{miss: 1, collapsed: 19})
		})
	})

	t.Run("they fail only if their own request fails too", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			proxy := newStaleIfErrorGateway(func(*fasthttp.Request, *fasthttp.Response) error {
				return errors.New("connection refused")
			})
			defer proxy.cache.Close()
			requests := delayUpstream(proxy, time.Second)

			start(t, proxy, "GET /")

			expectVisitors(t, proxy, requests, outcomes{failed: 20})
		})
	})
}

// Clients may give up before the upstream's timeout of 30 s. If one has waited for 5 s or more, the upstream counts as
// failing, and the next client gets the stale response.
func TestHangIsNoticedWhenClientsGiveUp(t *testing.T) {
	t.Parallel()
	tests := []struct {
		givesUpAfter time.Duration
		wantNext     cache.Outcome
	}{
		{givesUpAfter: 2 * time.Second, wantNext: cache.Miss},
		{givesUpAfter: 10 * time.Second, wantNext: cache.Stale},
	}

	for _, test := range tests {
		t.Run(test.givesUpAfter.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOrHang("Cache-Control: public, max-age=1"))
				defer proxy.cache.Close()
				send(t, proxy, "GET /")
				time.Sleep(time.Second) // the response becomes stale

				hanging := start(t, proxy, "GET /", cookieThatHangs)
				// The mark lasts as long as the client has waited, so it still holds a second after the disconnect.
				time.Sleep(test.givesUpAfter)
				hanging.disconnect()
				time.Sleep(time.Second)

				if next := send(t, proxy, "GET /", "Cookie: other"); next.outcome != test.wantNext {
					t.Errorf("the next client got a %s, want a %s", next.outcome, test.wantNext)
				}
				time.Sleep(time.Minute) // until the upstream has given up
			})
		})
	}
}

// A purged response must not come back as the stale response of requests that had found it before the purge.
func TestPurgedResponseReplacesNoError(t *testing.T) {
	t.Parallel()
	f := func(name, cacheControl string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOrHang(cacheControl))
				defer proxy.cache.Close()
				send(t, proxy, "GET /")
				time.Sleep(time.Second) // the response becomes stale

				// The stale response is purged while two requests are on their way to a timeout.
				clients := startMany(t, proxy, 2, "GET /", cookieThatHangs)
				if _, _, err := proxy.cache.Purge(cache.Purge{All: true}); err != nil {
					t.Fatal(err)
				}

				if got, want := waitForAll(clients), (outcomes{failed: 2}); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		})
	}

	// Requests are collapsed only for a response that had a lifetime.
	f("forwarded requests", "Cache-Control: public, max-age=0, stale-if-error=3600")
	f("collapsed requests", "Cache-Control: public, max-age=1")
}
