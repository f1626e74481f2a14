package cache_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sendAndWait calls [send], then waits for background requests.
func sendAndWait(t *testing.T, g *gateway, text string) (cache.Outcome, *fasthttp.Response) {
	t.Helper()
	outcome, resp, _ := send(t, g, text)
	synctest.Wait()
	return outcome, resp
}

// delayUpstream lets each response take a second. It returns the number of requests.
func delayUpstream(g *gateway) *atomic.Int32 {
	requests, forward := new(atomic.Int32), g.forward
	g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
		requests.Add(1)
		time.Sleep(time.Second)
		return forward(r, resp)
	}
	return requests
}

func TestUncacheableResponseRemovesTheStoredOne(t *testing.T) {
	t.Parallel()
	f := func(request string, isKept bool) {
		t.Helper()
		t.Run(testutil.CaseName(request, isKept), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=5")
				defer g.cache.Close()
				sendAndWait(t, g, "GET")
				time.Sleep(2 * time.Minute)
				sendAndWait(t, g, "GET\n"+request)
				if outcome, _ := sendAndWait(t, g, "GET\nRespond: nothing"); (outcome == cache.Stale) != isKept {
					t.Errorf("%q: the response is served stale: %t, want %t", request, !isKept, isKept)
				}
			})
		})
	}
	for _, response := range []string{"302 Found", "404 Not Found", "200 OK|Cache-Control: private", "301 Moved|Set-Cookie: a=b"} {
		f("Respond: "+response, false)
	}
	f("Respond: 200 OK|Cache-Control: max-age=5|Set-Cookie: session=new", true)
	f("Respond: 400 Bad Request", true)
	f("Origin: https://other.example\nRespond: 302 Found", true) // another variant
	f("Cookie: a=b\nRespond: 302 Found", true)
}

// A user cannot remove a public response. But after one has found that it is gone, users do not get it any more.
func TestDeletedResponseIsNotRevalidatedLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=60, stale-while-revalidate=3000")
		defer g.cache.Close()
		sendAndWait(t, g, "GET\nCookie: a=b")
		for i, want := range []int{200, 410, 410} {
			time.Sleep(2 * time.Minute)
			if _, resp := sendAndWait(t, g, "GET\nCookie: a=b\nRespond: 410 Gone"); resp.StatusCode() != want {
				t.Errorf("request %d: got status %d, want %d", i, resp.StatusCode(), want)
			}
		}
	})
}

// The response to the attacker has no Vary, or a longer one than the stored response. The visitor returns while the
// upstream is down.
func TestNobodyHidesAResponse(t *testing.T) {
	t.Parallel()
	f := func(page, attack string) {
		t.Helper()
		t.Run(testutil.CaseName(page), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				const visit = "GET\nAccept-Language: de\nAccept-Encoding: gzip"
				g := obedient("max-age=60|X-Page: yes|" + page)
				defer g.cache.Close()
				sendAndWait(t, g, visit)
				time.Sleep(time.Minute)
				sendAndWait(t, g, "GET\n"+attack+"|Cache-Control: max-age=600")
				if _, resp := sendAndWait(t, g, visit+"\nRespond: nothing"); string(resp.Header.Peek("X-Page")) != "yes" {
					t.Errorf("%q: the visitor got %s", attack, &resp.Header)
				}
			})
		})
	}
	f("Content-Encoding: gzip", "Accept-Encoding: gzip, other\nRespond: 200 OK")
	f("Vary: Accept-Language", "Accept-Language: xx\nAccept-Encoding: gzip\nRespond: 400 Bad Request")
	f("Vary: Accept-Language", "Accept-Language: xx\nAccept-Encoding: gzip\nRespond: 404 Not Found")
	f("Access-Control-Allow-Origin: *", "Origin: https://evil.example\nAccept-Encoding: gzip\nRespond: 200 OK")
}

// The old response must not hide the new one, whether that has a longer Vary or a shorter one.
func TestUpstreamChangesItsVary(t *testing.T) {
	t.Parallel()
	for _, vary := range []string{"", "A, B", "B"} {
		t.Run(testutil.CaseName(vary), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=60|Vary: A")
				defer g.cache.Close()
				sendAndWait(t, g, "GET")
				time.Sleep(time.Minute)
				sendAndWait(t, g, "GET\nRespond: 200 OK|Cache-Control: max-age=60|Vary: "+vary)
				if outcome, _ := sendAndWait(t, g, "GET"); outcome != cache.Hit {
					t.Errorf("Vary: %s: got a %s, want a hit", vary, outcome)
				}
			})
		})
	}
}

// Comparing a long header list with every variant would take milliseconds.
func TestLongListsAreForwarded(t *testing.T) {
	t.Parallel()
	g := obedient("public, max-age=60")
	defer g.cache.Close()
	for name, want := range map[string]cache.Outcome{"Accept-Encoding": cache.Bypass, "Cookie": cache.Miss} {
		t.Run(name, func(t *testing.T) {
			if outcome, _, _ := send(t, g, "GET\n"+name+": "+strings.Repeat("a,", 300)); outcome != want {
				t.Errorf("%s: got a %s, want a %s", name, outcome, want)
			}
		})
	}
}

// The upstream has dropped a header from its Vary, and nobody asks for the first variant again.
func TestOldVariantDoesNotEndCollapsing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		delayUpstream(g)
		sendAndWait(t, g, "GET\nUser-Agent: once\nRespond: 200 OK|Cache-Control: max-age=60|Vary: User-Agent")
		sendAndWait(t, g, "GET")
		time.Sleep(time.Minute)
		if n := count(append(connectMany(g, 1, "User-Agent", "a"), connect(g, "User-Agent", "b"))); n[cache.Collapsed] != 1 {
			t.Errorf("got %v, want one request for both", n)
		}
	})
}

// Between the visitors, a client asks for a variant that was never stored.
func TestOtherResponsesDoNotKeepADeletedResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60, stale-while-revalidate=3000")
		defer g.cache.Close()
		sendAndWait(t, g, "GET")
		for i, want := range []int{200, 404, 404} {
			time.Sleep(2 * time.Minute)
			if _, resp := sendAndWait(t, g, "GET\nRespond: 404 Not Found"); resp.StatusCode() != want {
				t.Errorf("visitor %d got status %d, want %d", i, resp.StatusCode(), want)
			}
			sendAndWait(t, g, "GET\nOrigin: https://other.example\nRespond: 404 Not Found")
		}
	})
}

func TestExpiredVariantHidesNoResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		sendAndWait(t, g, "GET")
		time.Sleep(2 * time.Hour)
		sendAndWait(t, g, "GET\nAccept-Encoding: gzip") // the body is not compressed, so it suits all clients
		if outcome, _ := sendAndWait(t, g, "GET"); outcome != cache.Hit {
			t.Errorf("got a %s, want a hit", outcome)
		}
	})
}

// A good response is stored while the failing request is still in flight.
func TestLateErrorReplacesNoResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=600|Vary: Accept-Language")
		defer g.cache.Close()
		forward := g.forward
		g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
			time.Sleep(time.Duration(len(r.Header.Peek("Cookie"))) * time.Second)
			return forward(r, resp)
		}
		attacker := connectMany(g, 1, "Cookie", "slow", "Respond", "400 Bad Request|Cache-Control: public, max-age=600")
		sendAndWait(t, g, "GET")
		count(attacker)
		if _, resp := sendAndWait(t, g, "GET"); resp.StatusCode() != 200 {
			t.Errorf("the visitor got status %d", resp.StatusCode())
		}
	})
}

func TestCacheBustingURLsDoNotEvictResponsesOfUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=600|Vary: Authorization")
		defer g.cache.Close()
		for i := range 1000 {
			if outcome, _ := sendAndWait(t, g, fmt.Sprint("GET /me\nAuthorization: ", i%2)); i > 1 && outcome != cache.Hit {
				t.Fatalf("request %d is a %s, want a hit", i, outcome)
			}
			sendAndWait(t, g, fmt.Sprint("GET /invented/", i))
		}
	})
}

func TestHitForPassKeepsItsReason(t *testing.T) {
	t.Parallel()
	f := func(start func() *gateway, first, second, want string) {
		t.Helper()
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start()
				defer g.cache.Close()
				_, resp, _ := send(t, g, first)
				resp.Body()
				synctest.Wait()
				if _, resp = sendAndWait(t, g, second); !strings.HasSuffix(values(resp, "Cache-Status"), "; detail="+want) {
					t.Errorf("%q: got %s, want the detail %s", second, values(resp, "Cache-Status"), want)
				}
			})
		})
	}
	with := func(cacheControl string) func() *gateway {
		return func() *gateway { return obedient(cacheControl) }
	}
	f(with("max-age=60|Vary: X-Real-IP"), "GET", "GET", "vary")
	f(with("max-age=60"), "GET\nCookie: a=b", "GET\nCookie: a=b\nRange: bytes=0-\nRespond: 206 Partial", "credentials")
	f(with("private"), "GET", "GET\nIf-None-Match: *\nRespond: 304 Not Modified", "private")
	f(with("private"), "GET", "GET\nRespond: 200 OK|Cache-Control: no-store", "no-store")
	f(func() *gateway {
		return newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 1<<20)), -1)
			return nil
		})
	}, "GET", "GET", "size")
}
