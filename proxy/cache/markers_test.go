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
	requests := new(atomic.Int32)
	forward := g.forward
	g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
		requests.Add(1)
		time.Sleep(time.Second)
		return forward(r, resp)
	}
	return requests
}

func TestUncacheableResponseRemovesTheStoredOne(t *testing.T) {
	t.Parallel()

	type testCase struct {
		request string // its header lines
		isKept  bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.request, test.isKept), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=5")
				defer g.cache.Close()
				sendAndWait(t, g, "GET")
				time.Sleep(2 * time.Minute)
				sendAndWait(t, g, "GET\n"+test.request)
				if outcome, _ := sendAndWait(t, g, "GET\nRespond: nothing"); (outcome == cache.Stale) != test.isKept {
					t.Errorf("%q: the response is served stale: %t, want %t", test.request, !test.isKept, test.isKept)
				}
			})
		})
	}

	for _, response := range []string{
		"302 Found",
		"404 Not Found",
		"200 OK|Cache-Control: private",
		"301 Moved|Set-Cookie: a=b",
	} {
		f(testCase{request: "Respond: " + response, isKept: false})
	}
	f(testCase{request: "Respond: 200 OK|Cache-Control: max-age=5|Set-Cookie: session=new", isKept: true})
	f(testCase{request: "Respond: 400 Bad Request", isKept: true})
	f(testCase{request: "Origin: https://other.example\nRespond: 302 Found", isKept: true}) // another variant
	f(testCase{request: "Cookie: a=b\nRespond: 302 Found", isKept: true})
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

	type testCase struct {
		page   string // a header of the good response
		attack string
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.page), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				const visit = "GET\nAccept-Language: de\nAccept-Encoding: gzip"
				g := obedient("max-age=60|X-Page: yes|" + test.page)
				defer g.cache.Close()
				sendAndWait(t, g, visit)
				time.Sleep(time.Minute)
				sendAndWait(t, g, "GET\n"+test.attack+"|Cache-Control: max-age=600")
				_, resp := sendAndWait(t, g, visit+"\nRespond: nothing")
				if string(resp.Header.Peek("X-Page")) != "yes" {
					t.Errorf("%q: the visitor got %s", test.attack, &resp.Header)
				}
			})
		})
	}

	f(testCase{
		page:   "Content-Encoding: gzip",
		attack: "Accept-Encoding: gzip, other\nRespond: 200 OK",
	})
	f(testCase{
		page:   "Vary: Accept-Language",
		attack: "Accept-Language: xx\nAccept-Encoding: gzip\nRespond: 400 Bad Request",
	})
	f(testCase{
		page:   "Vary: Accept-Language",
		attack: "Accept-Language: xx\nAccept-Encoding: gzip\nRespond: 404 Not Found",
	})
	f(testCase{
		page:   "Access-Control-Allow-Origin: *",
		attack: "Origin: https://evil.example\nAccept-Encoding: gzip\nRespond: 200 OK",
	})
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
		clients := append(connectMany(g, 1, "User-Agent", "a"), connect(g, "User-Agent", "b"))
		if n := count(clients); n[cache.Collapsed] != 1 {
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
			outcome, _ := sendAndWait(t, g, fmt.Sprint("GET /me\nAuthorization: ", i%2))
			if i > 1 && outcome != cache.Hit {
				t.Fatalf("request %d is a %s, want a hit", i, outcome)
			}
			sendAndWait(t, g, fmt.Sprint("GET /invented/", i))
		}
	})
}

func TestHitForPassKeepsItsReason(t *testing.T) {
	t.Parallel()

	type testCase struct {
		start  func() *gateway
		first  string // request
		second string
		want   string // the detail in Cache-Status
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := test.start()
				defer g.cache.Close()
				_, resp, _ := send(t, g, test.first)
				resp.Body()
				synctest.Wait()
				_, resp = sendAndWait(t, g, test.second)
				if !strings.HasSuffix(values(resp, "Cache-Status"), "; detail="+test.want) {
					t.Errorf("%q: got %s, want the detail %s", test.second, values(resp, "Cache-Status"), test.want)
				}
			})
		})
	}

	with := func(cacheControl string) func() *gateway {
		return func() *gateway { return obedient(cacheControl) }
	}
	f(testCase{start: with("max-age=60|Vary: X-Real-IP"), first: "GET", second: "GET", want: "vary"})
	f(testCase{
		start:  with("max-age=60"),
		first:  "GET\nCookie: a=b",
		second: "GET\nCookie: a=b\nRange: bytes=0-\nRespond: 206 Partial",
		want:   "credentials",
	})
	f(testCase{
		start:  with("private"),
		first:  "GET",
		second: "GET\nIf-None-Match: *\nRespond: 304 Not Modified",
		want:   "private",
	})
	f(testCase{
		start:  with("private"),
		first:  "GET",
		second: "GET\nRespond: 200 OK|Cache-Control: no-store",
		want:   "no-store",
	})
	f(testCase{
		start: func() *gateway {
			return newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 1<<20)), -1)
				return nil
			})
		},
		first:  "GET",
		second: "GET",
		want:   "size",
	})
}
