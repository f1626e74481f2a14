package cache_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// obedient returns a gateway whose upstream responds with the given Cache-Control. A request can dictate another
// response with the header Respond, in the format of a [script].
func obedient(cacheControl string) *gateway {
	g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
		response := "200 OK|Cache-Control: " + cacheControl
		if other := string(r.Header.Peek("Respond")); other != "" {
			response = strings.TrimPrefix(other, "nothing")
		}
		return (&script{responses: []string{strings.ReplaceAll(response, "|", "\n")}}).forward(r, resp)
	})
	g.policy.StaleIfError = time.Hour
	return g
}

// An attacker asks ten times before each visitor, for two hours. The visitors must still get their response when the
// upstream is down.
func TestNobodyKeepsAResponseOutOfTheCache(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"public, max-age=0, stale-if-error=3600", "max-age=5"} {
		for _, attack := range []string{"", "\nRespond: 400 Bad Request", "\nRespond: 200 OK|Set-Cookie: a=b"} {
			t.Run(testutil.CaseName(cacheControl, attack), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := obedient(cacheControl)
					defer g.cache.Close()
					for range 240 {
						for range 10 {
							time.Sleep(3 * time.Second)
							_, _, _ = send(t, g, "GET\nOrigin: https://evil.example"+attack)
						}
						_, _, _ = send(t, g, "GET")
					}
					if _, _, err := send(t, g, "GET\nRespond: nothing"); err != nil {
						t.Errorf("%s, attack %q: a visitor got the error %q", cacheControl, attack, err)
					}
				})
			})
		}
	}
}

// The error is cacheable, and its variant also matches the visitors' requests.
func TestErrorDoesNotHideAResponse(t *testing.T) {
	t.Parallel()
	for _, attack := range []string{
		"Accept-Language: xx\nRespond: 400 Bad Request|Cache-Control: max-age=600",
		"Accept-Language: de\nAuthorization: wrong\n" +
			"Respond: 401 Unauthorized|Cache-Control: public, max-age=600|Vary: Accept-Language",
	} {
		t.Run(testutil.CaseName(attack), func(t *testing.T) {
			g := obedient("max-age=600|Vary: Accept-Language")
			_, _, _ = send(t, g, "GET\nAccept-Language: de")
			_, _, _ = send(t, g, "GET\n"+attack)
			outcome, resp, _ := send(t, g, "GET\nAccept-Language: de")
			if outcome != cache.Hit || resp.StatusCode() != 200 {
				t.Errorf("%q: a visitor got a %s with status %d, want the response", attack, outcome, resp.StatusCode())
			}
			g.cache.Close()
		})
	}
}

// Two header lines select the same variant as one combined line. An upstream that read only one of them would poison
// that variant.
func TestUpstreamGetsRepeatedHeadersInOneLine(t *testing.T) {
	t.Parallel()
	upstream := &script{}
	g := newGateway(1<<20, upstream.forward)
	defer g.cache.Close()
	_, _, _ = send(t, g, "GET\nAccept-Language: de ,it\nCookie: a={\"b\":1}\nAccept-Language: EN\nAccept-Language: fr")
	h := &upstream.requests[0].Header
	if got := fmt.Sprintf("%s|%s", h.Peek("Accept-Language"), h.Peek("Cookie")); got != `de,it,en,fr|a={"b":1}` {
		t.Errorf("the upstream got %s", got)
	}
}

// The attacker comes first, and its variants are used more often than new ones of visitors.
func TestCacheBustingVariantsAreEvicted(t *testing.T) {
	t.Parallel()
	g := obedient("max-age=600")
	defer g.cache.Close()
	for i := range 160 {
		_, _, _ = send(t, g, fmt.Sprint("GET\nOrigin: https://", i%16))
	}
	for i, want := range []cache.Outcome{cache.Miss, cache.Miss, cache.Hit, cache.Hit} {
		if outcome, _, _ := send(t, g, fmt.Sprint("GET\nOrigin: https://shop-", i%2)); outcome != want {
			t.Errorf("visitor %d got a %s, want a %s", i, outcome, want)
		}
	}
}

// withoutLength returns a gateway whose upstream needs a second for the header, and 30 more for a body of 80,000 bytes
// without a length.
func withoutLength(cacheControl string) *gateway {
	var isAborted atomic.Bool
	g := newGateway(4<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		time.Sleep(time.Second)
		resp.Header.Set("Cache-Control", cacheControl)
		body := &stream{parts: []string{"a", strings.Repeat("b", 79_999)}, end: io.EOF}
		resp.SetBodyStream(io.MultiReader(body, endOf{&isAborted}), -1)
		return nil
	})
	g.abort = func() { isAborted.Store(true) }
	g.policy.StaleIfError = time.Hour
	return g
}

// endOf is the end of a body. It fails if the request was aborted.
type endOf struct{ isAborted *atomic.Bool }

func (e endOf) Read([]byte) (int, error) {
	if e.isAborted.Swap(false) {
		return 0, context.Canceled
	}
	return 0, io.EOF
}

func TestDisconnectKeepsNoResponseOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := withoutLength("max-age=0, stale-if-error=3600")
		defer g.cache.Close()
		_, attacker, _ := send(t, g, "GET")
		_ = attacker.CloseBodyStream()
		time.Sleep(40 * time.Second)
		_, visitor, _ := send(t, g, "GET")
		if _ = visitor.Body(); g.cache.Stats().Bytes < 80_000 {
			t.Errorf("the response of the next visitor is not stored: %s", visitor.Header.Peek("Cache-Status"))
		}
	})
}

// Once the client has its 304, the request no longer counts against its limits.
func TestBodyWithoutLengthEndsWithItsClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := withoutLength("max-age=600")
		defer g.cache.Close()
		_, resp, _ := send(t, g, "GET\nIf-None-Match: *")
		time.Sleep(time.Minute)
		if resp.StatusCode() != 304 || g.cache.Stats().Bytes > 0 {
			t.Errorf("got status %d, and %d bytes are stored; want a 304, and an aborted request",
				resp.StatusCode(), g.cache.Stats().Bytes)
		}
	})
}

func TestNobodyWaitsAgainForABodyThatWasTooLarge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := withoutLength("max-age=600")
		g.policy.MaxBody = 70_000
		defer g.cache.Close()
		_, first, _ := send(t, g, "GET")
		_ = first.Body()
		for i, c := range connectMany(g, 3) {
			<-c.done
			if c.took != time.Second {
				t.Errorf("client %d got its header after %s, want 1s", i, c.took)
			}
			_ = c.response.Body()
		}
	})
}

// Headers that a 304 omits or adds must not make a private response public.
func TestRevalidatedResponsesStayPersonal(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name         string
		vary         string // of the first response
		confirmation string // headers of the 304
		wantCookie   string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := obedient(`public, max-age=60|Etag: "a"|Vary: ` + test.vary)
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET\nAuthorization: ann")
				time.Sleep(time.Minute)
				_, resp, _ := send(t, g, "GET\nAuthorization: ann\nRespond: 304 Not Modified|"+test.confirmation)
				cookie := string(resp.Header.Peek("Set-Cookie"))
				if resp.StatusCode() != 200 || cookie != test.wantCookie {
					t.Errorf("the user got status %d with the cookie %q, want 200 with %q",
						resp.StatusCode(), cookie, test.wantCookie)
				}
				if outcome, _, _ := send(t, g, "GET\nAuthorization: bob"); outcome != cache.Miss {
					t.Errorf("another user got a %s", outcome)
				}
			})
		})
	}

	const public = "Cache-Control: public, max-age=60|"
	f(testCase{name: "a shorter Vary", vary: "Authorization", confirmation: public + "Vary: Origin"})
	f(testCase{
		name:         "a cookie",
		vary:         "Origin",
		confirmation: public + "Set-Cookie: session=ann",
		wantCookie:   "session=ann",
	})
}

// Many handlers send a 304 with little more than the ETag. It revalidates the response, but its other headers may be
// specific to the user.
func TestUsersRevalidateAPublicResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient(`public, max-age=60|Etag: "a"`)
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		time.Sleep(time.Minute)
		_, _, _ = send(t, g, "GET\nCookie: ann\nRespond: 304 Not Modified|X-Account: ann")
		outcome, resp, _ := send(t, g, "GET\nCookie: bob")
		if outcome != cache.Hit || len(resp.Header.Peek("X-Account")) > 0 {
			t.Errorf("another user got a %s with %s, want a hit without the account", outcome, &resp.Header)
		}
	})
}

// The cache cannot know that a URL is private before the first response. So another user waits once, but never gets the
// error.
func TestPrivateResponseHangsForOneUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("private")
		defer g.cache.Close()
		for round, want := range []time.Duration{30 * time.Second, 0, 0} {
			slow := connectMany(g, 1, "Cookie", "slow")
			other := connect(g, "Cookie", "other")
			<-other.done
			if other.err != nil || other.took != want {
				t.Errorf("round %d: another user got the error %v after %s, want a response after %s",
					round, other.err, other.took, want)
			}
			count(slow)
			time.Sleep(time.Hour)
		}
	})
}

// The upstream needs a second. It closes the connection or sends a 400 if a request asks for that, and for all requests
// while isDown.
func TestErrorOfOneClient(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name         string
		isStale      bool // a stale response is stored when the attacker asks
		isDown       bool
		attack       string // the response that the attacker asks for
		wantErrors   int
		wantRequests int32
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int32
				g := obedient("max-age=60")
				defer g.cache.Close()
				forward := g.forward
				g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
					requests.Add(1)
					time.Sleep(time.Second)
					if test.isDown {
						return errors.New("connection refused")
					}
					return forward(r, resp)
				}
				if test.isStale {
					count(connectMany(g, 1))
					time.Sleep(time.Minute)
				}
				attacker := connectMany(g, 1, "Respond", test.attack)
				if test.isStale {
					count(attacker)
				}
				requests.Store(0)
				visitors := append(connectMany(g, 10), connectMany(g, 10)...)
				if n := count(visitors); n["error"] != test.wantErrors || requests.Load() != test.wantRequests {
					t.Errorf("visitors got %v with %d requests, want %d errors with %d",
						n, requests.Load(), test.wantErrors, test.wantRequests)
				}
			})
		})
	}

	f(testCase{name: "a closed connection", attack: "nothing", wantRequests: 1})
	f(testCase{
		name:         "a 400 before the response is revalidated",
		isStale:      true,
		attack:       "400 Bad Request",
		wantRequests: 1,
	})
	f(testCase{
		name:         "the upstream is down for everybody",
		isDown:       true,
		attack:       "nothing",
		wantErrors:   20,
		wantRequests: 1,
	})
}

// The upstream would time out after 30 seconds.
func TestHangIsNoticedWhenClientsGiveUp(t *testing.T) {
	t.Parallel()
	cases := map[time.Duration]cache.Outcome{2 * time.Second: cache.Miss, 10 * time.Second: cache.Stale}
	for patience, want := range cases {
		t.Run(patience.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := hangsForOne("public, max-age=1")
				defer g.cache.Close()
				<-connect(g).done
				time.Sleep(time.Second)
				first := connect(g, "Cookie", "slow")
				time.Sleep(patience)
				first.disconnect()
				time.Sleep(time.Second)
				if outcome, _, _ := send(t, g, "GET\nCookie: other"); outcome != want {
					t.Errorf("a client has given up after %s, and the next one got a %s, want a %s",
						patience, outcome, want)
				}
				time.Sleep(time.Minute)
			})
		})
	}
}

// With the first Cache-Control, the request is forwarded. With the second one, it goes through a fetch.
func TestPurgedResponseReplacesNoError(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"public, max-age=0, stale-if-error=3600", "public, max-age=1"} {
		t.Run(testutil.CaseName(cacheControl), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := hangsForOne(cacheControl)
				defer g.cache.Close()
				<-connect(g).done
				time.Sleep(time.Second)
				clients := connectMany(g, 2, "Cookie", "slow")
				if _, _, err := g.cache.Purge(cache.Purge{All: true}); err != nil {
					t.Fatal(err)
				}
				if n := count(clients); n["error"] != 2 {
					t.Errorf("%s: got %v, want the error for both clients", cacheControl, n)
				}
			})
		})
	}
}

// hangsForOne returns a gateway whose upstream times out for requests with the cookie "slow". The body counts the other
// responses.
func hangsForOne(cacheControl string) *gateway {
	var version atomic.Int64
	g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
		if string(r.Header.Peek("Cookie")) == "slow" {
			time.Sleep(30 * time.Second)
			return errors.New("timed out")
		}
		resp.Header.Set("Cache-Control", cacheControl)
		resp.SetBodyString(strconv.FormatInt(version.Add(1), 10))
		return nil
	})
	g.policy.StaleIfError = time.Hour
	return g
}
