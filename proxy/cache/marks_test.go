package cache_test

import (
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// sendFrom is [send] for the client with this last byte of its address. It waits for requests in the background.
func sendFrom(t *testing.T, g *gateway, address byte, text string) (cache.Outcome, *fasthttp.Response) {
	t.Helper()
	g.client = netip.AddrFrom4([4]byte{192, 0, 2, address})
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

func TestTwoClientsRemoveAPage(t *testing.T) {
	t.Parallel()
	f := func(response string, clients []byte, isKept bool) {
		synctest.Test(t, func(t *testing.T) {
			g := obedient("max-age=5")
			defer g.cache.Close()
			sendFrom(t, g, 1, "GET")
			for _, address := range clients {
				time.Sleep(2 * time.Minute)
				sendFrom(t, g, address, "GET\nRespond: "+response)
			}
			if outcome, _ := sendFrom(t, g, 9, "GET\nRespond: nothing"); (outcome == cache.Stale) != isKept {
				t.Errorf("%s for the clients %v: the page replaces an error: %t, want %t", response, clients, !isKept, isKept)
			}
		})
	}
	for _, response := range []string{"302 Found", "404 Not Found", "200 OK|Cache-Control: private", "301 Moved|Set-Cookie: a=b"} {
		f(response, []byte{2, 2, 2}, true)
		f(response, []byte{2, 3}, false)
		f(response, []byte{1}, false) // nobody else has used the page
	}
	f("200 OK|Cache-Control: max-age=5|Set-Cookie: session=new", []byte{2, 3}, true)
}

func TestOneClientDoesNotEndWaiting(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		requests := delayUpstream(g)
		count(connectFrom(g, 2, 1))
		time.Sleep(time.Minute)
		count(connectFrom(g, 1, 1, "Origin", "https://evil.example", "Respond", "302 Found"))
		requests.Store(0)
		if count(connectFrom(g, 2, 100)); requests.Load() != 1 {
			t.Errorf("the upstream got %d requests for 100 visitors, want 1", requests.Load())
		}
	})
}

// A user cannot remove a public page. But after two have found that it is gone, users do not get it any more.
func TestDeletedPageIsNotRenewedLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=60, stale-while-revalidate=3000")
		defer g.cache.Close()
		sendFrom(t, g, 1, "GET\nCookie: a=b")
		for i, step := range []struct{ address, status int }{{2, 200}, {2, 410}, {3, 200}, {4, 410}} {
			time.Sleep(2 * time.Minute)
			if _, resp := sendFrom(t, g, byte(step.address), "GET\nCookie: a=b\nRespond: 410 Gone"); resp.StatusCode() != step.status {
				t.Errorf("request %d: got status %d, want %d", i, resp.StatusCode(), step.status)
			}
		}
	})
}

// The response to the attacker lacks the Vary of the page, or has a longer one. The visitor comes back when the upstream is down.
func TestNobodyHidesAPage(t *testing.T) {
	t.Parallel()
	f := func(page, attack string) {
		synctest.Test(t, func(t *testing.T) {
			const visit = "GET\nAccept-Language: de\nAccept-Encoding: gzip"
			g := obedient("max-age=60|X-Page: yes|" + page)
			defer g.cache.Close()
			sendFrom(t, g, 1, visit)
			time.Sleep(time.Minute)
			sendFrom(t, g, 2, "GET\n"+attack+"|Cache-Control: max-age=600")
			if _, resp := sendFrom(t, g, 1, visit+"\nRespond: nothing"); string(resp.Header.Peek("X-Page")) != "yes" {
				t.Errorf("%q: the visitor got %s", attack, &resp.Header)
			}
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
		synctest.Test(t, func(t *testing.T) {
			g := obedient("max-age=60|Vary: A")
			defer g.cache.Close()
			sendFrom(t, g, 1, "GET")
			time.Sleep(time.Minute)
			sendFrom(t, g, 1, "GET\nRespond: 200 OK|Cache-Control: max-age=60|Vary: "+vary)
			if outcome, _ := sendFrom(t, g, 2, "GET"); outcome != cache.Hit {
				t.Errorf("Vary: %s: got a %s, want a hit", vary, outcome)
			}
		})
	}
}

func TestInventedVariantsDoNotDisplacePopularPages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const pages = 50
		g := newGateway(4<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=600")
			resp.SetBody(make([]byte, 20<<10))
			return nil
		})
		defer g.cache.Close()
		for i := range 2 * pages {
			sendFrom(t, g, byte(i%2), fmt.Sprint("GET /", i/2))
		}
		for i := range 15 * pages {
			sendFrom(t, g, 9, fmt.Sprintf("GET /%d\nOrigin: https://%d", i/15, i))
		}
		for i := range pages {
			if outcome, _ := sendFrom(t, g, 1, fmt.Sprint("GET /", i)); outcome != cache.Hit {
				t.Fatalf("page %d is a %s, want a hit", i, outcome)
			}
		}
		if stats := g.cache.Stats(); stats.Bytes > 4<<20 || stats.URLs != pages {
			t.Errorf("the cache has %d URLs with %d bytes, want %d with at most 4 MiB", stats.URLs, stats.Bytes, pages)
		}
	})
}

// Comparing their items with those of each variant would take milliseconds.
func TestLongListsAreForwarded(t *testing.T) {
	t.Parallel()
	g := obedient("public, max-age=60")
	defer g.cache.Close()
	for name, want := range map[string]cache.Outcome{"Accept-Encoding": cache.Bypass, "Cookie": cache.Miss} {
		if outcome, _, _ := send(t, g, "GET\n"+name+": "+strings.Repeat("a,", 300)); outcome != want {
			t.Errorf("%s: got a %s, want a %s", name, outcome, want)
		}
	}
}

// The page allows no stale response. The attacker is first each time that it expires.
func TestVisitorsWaitOnceForAHangingClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("s-maxage=10")
		defer g.cache.Close()
		for round, want := range []time.Duration{30 * time.Second, 0, 0} {
			attacker, visitor := connectFrom(g, 1, 1, "Cookie", "slow"), connectFrom(g, 2, 1, "Cookie", "other")
			if count(append(attacker, visitor...)); visitor[0].took != want {
				t.Errorf("round %d: the visitor waited %s, want %s", round, visitor[0].took, want)
			}
			count(connectFrom(g, 1, 1, "Cookie", "quick", "Origin", "https://evil.example"))
			time.Sleep(time.Minute)
		}
	})
}

// The first client only gets a cookie, or has never had the page.
func TestOtherResponsesDoNotHelpToRemoveAPage(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"Respond: 200 OK|Set-Cookie: session=new", "Origin: https://other.example\nRespond: 302 Found"} {
		synctest.Test(t, func(t *testing.T) {
			g := obedient("max-age=5")
			defer g.cache.Close()
			for i, request := range []string{"GET", "GET\n" + other, "GET\nRespond: 302 Found"} {
				sendFrom(t, g, byte(i), request)
				time.Sleep(2 * time.Minute)
			}
			if outcome, _ := sendFrom(t, g, 9, "GET\nRespond: nothing"); outcome != cache.Stale {
				t.Errorf("%q: got a %s, want the stale page", other, outcome)
			}
		})
	}
}

// The upstream has dropped a header from its Vary, and nobody asks for the first variant again.
func TestOldVariantDoesNotEndWaiting(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		delayUpstream(g)
		sendFrom(t, g, 1, "GET\nUser-Agent: once\nRespond: 200 OK|Cache-Control: max-age=60|Vary: User-Agent")
		sendFrom(t, g, 1, "GET")
		time.Sleep(time.Minute)
		if n := count(append(connectMany(g, 1, "User-Agent", "a"), connect(g, "User-Agent", "b"))); n[cache.Collapsed] != 1 {
			t.Errorf("got %v, want one request for both", n)
		}
	})
}

// Between the visitors, a client asks for a variant that was never stored.
func TestOtherResponsesDoNotKeepADeletedPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60, stale-while-revalidate=3000")
		defer g.cache.Close()
		sendFrom(t, g, 1, "GET")
		for i, want := range []int{200, 200, 404} {
			time.Sleep(2 * time.Minute)
			if _, resp := sendFrom(t, g, byte(2+i), "GET\nRespond: 404 Not Found"); resp.StatusCode() != want {
				t.Errorf("visitor %d got status %d, want %d", i, resp.StatusCode(), want)
			}
			sendFrom(t, g, 9, "GET\nOrigin: https://other.example\nRespond: 404 Not Found")
		}
	})
}

func TestObsoleteVariantHidesNoPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("max-age=60")
		defer g.cache.Close()
		sendFrom(t, g, 1, "GET")
		time.Sleep(2 * time.Hour)
		sendFrom(t, g, 2, "GET\nAccept-Encoding: gzip") // the body is not compressed, so it is for all
		if outcome, _ := sendFrom(t, g, 1, "GET"); outcome != cache.Hit {
			t.Errorf("got a %s, want a hit", outcome)
		}
	})
}

// The page was stored while the request for the error was running.
func TestLateErrorReplacesNoPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=600|Vary: Accept-Language")
		defer g.cache.Close()
		forward := g.forward
		g.forward = func(r *fasthttp.Request, resp *fasthttp.Response) error {
			time.Sleep(time.Duration(len(r.Header.Peek("Cookie"))) * time.Second)
			return forward(r, resp)
		}
		attacker := connectFrom(g, 1, 1, "Cookie", "slow", "Respond", "400 Bad Request|Cache-Control: public, max-age=600")
		sendFrom(t, g, 2, "GET")
		count(attacker)
		if _, resp := sendFrom(t, g, 2, "GET"); resp.StatusCode() != 200 {
			t.Errorf("the visitor got status %d", resp.StatusCode())
		}
	})
}

func TestInventedURLsDoNotDisplacePagesOfUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := obedient("public, max-age=600|Vary: Authorization")
		defer g.cache.Close()
		for i := range 1000 {
			if outcome, _ := sendFrom(t, g, byte(i%2), fmt.Sprint("GET /me\nAuthorization: ", i%2)); i > 1 && outcome != cache.Hit {
				t.Fatalf("request %d is a %s, want a hit", i, outcome)
			}
			sendFrom(t, g, 9, fmt.Sprint("GET /invented/", i))
		}
	})
}
