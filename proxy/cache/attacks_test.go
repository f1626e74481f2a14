package cache_test

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// obedient is an upstream that responds with the Cache-Control of its pages, unless the request has the header Respond. Then it responds with that
// text, as a [script] does.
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

// An attacker asks ten times before each visitor, for two hours. The visitors must still get their page when the upstream is down.
func TestNobodyKeepsAPageOutOfTheCache(t *testing.T) {
	t.Parallel()
	for _, cacheControl := range []string{"public, max-age=0", "max-age=5"} {
		for _, attack := range []string{"", "\nRespond: 400 Bad Request", "\nRespond: 200 OK|Set-Cookie: a=b"} {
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
		}
	}
}

// The error has a lifetime, and is stored for more requests than the page, because it lacks its Vary.
func TestErrorDoesNotHideAPage(t *testing.T) {
	t.Parallel()
	g := obedient("max-age=600|Vary: Accept-Language")
	defer g.cache.Close()
	_, _, _ = send(t, g, "GET\nAccept-Language: de")
	_, _, _ = send(t, g, "GET\nAccept-Language: xx\nRespond: 400 Bad Request|Cache-Control: max-age=600")
	if outcome, resp, _ := send(t, g, "GET\nAccept-Language: de"); outcome != cache.Hit || resp.StatusCode() != 200 {
		t.Errorf("a visitor got a %s with status %d, want the page", outcome, resp.StatusCode())
	}
}

// An attacker invents origins, and asks for each more often than visitors ask for the page. Large variants reach the limit of a URL first.
func TestInventedVariantsDisplaceEachOther(t *testing.T) {
	t.Parallel()
	for _, size := range []int{10, 20 << 10} {
		g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=600")
			resp.SetBody(make([]byte, size))
			return nil
		})
		_, _, _ = send(t, g, "GET")
		g.client = netip.MustParseAddr("198.51.100.1")
		for i := range 200 {
			_, _, _ = send(t, g, fmt.Sprint("GET\nOrigin: https://", i/5))
		}
		if outcome, _, _ := send(t, g, "GET"); outcome != cache.Hit {
			t.Errorf("the page of %d bytes is a %s, want a hit", size, outcome)
		}
		g.cache.Close()
	}
}

// What a 304 lacks or adds must not make a personal response everybody's.
func TestConfirmedResponsesStayPersonal(t *testing.T) {
	t.Parallel()
	f := func(name, vary, confirmation, wantCookie string) {
		synctest.Test(t, func(t *testing.T) {
			g := obedient(`public, max-age=60|Etag: "a"|Vary: ` + vary)
			defer g.cache.Close()
			_, _, _ = send(t, g, "GET\nAuthorization: ann")
			time.Sleep(time.Minute)
			_, resp, _ := send(t, g, "GET\nAuthorization: ann\nRespond: 304 Not Modified|"+confirmation)
			if cookie := string(resp.Header.Peek("Set-Cookie")); resp.StatusCode() != 200 || cookie != wantCookie {
				t.Errorf("%s: the user got status %d with the cookie %q, want 200 with %q", name, resp.StatusCode(), cookie, wantCookie)
			}
			if outcome, _, _ := send(t, g, "GET\nAuthorization: bob"); outcome != cache.Miss {
				t.Errorf("%s: another user got a %s", name, outcome)
			}
		})
	}
	f("a shorter Vary", "Authorization", "Vary: Origin", "")
	f("a cookie", "Origin", "Set-Cookie: session=ann", "session=ann")
}

// hangsForOne returns a gateway whose upstream times out for requests with the cookie "slow". The body counts the other responses.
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

// The cache cannot know that a page is private before its first response. So another user waits once, but never gets the error.
func TestPrivatePageHangsForOneUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("private")
		defer g.cache.Close()
		for round, want := range []time.Duration{30 * time.Second, 0, 0} {
			slow := connectMany(g, 1, "Cookie", "slow")
			other := connect(g, "Cookie", "other")
			if <-other.done; other.err != nil || other.took != want {
				t.Errorf("round %d: another user got the error %v after %s, want a page after %s", round, other.err, other.took, want)
			}
			count(slow)
			time.Sleep(time.Hour)
		}
	})
}

func TestHangingClientDoesNotFreezeAPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("public, max-age=0")
		defer g.cache.Close()
		get := func(address, cookie string) string {
			g.client = netip.MustParseAddr(address)
			_, resp, _ := send(t, g, "GET\nCookie: "+cookie)
			synctest.Wait()
			return string(resp.Body())
		}
		get("192.0.2.1", "visitor")
		for range 5 {
			get("198.51.100.1", "slow")
		}
		get("192.0.2.1", "visitor")
		if get("192.0.2.1", "visitor") == "1" {
			t.Error("the visitor still gets the first response, although the upstream works for it")
		}
		time.Sleep(time.Minute) // until the upstream has given up
	})
}

// The request is forwarded, because the stored response only replaces errors.
func TestPurgedResponseReplacesNoError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := hangsForOne("public, max-age=0")
		defer g.cache.Close()
		<-connect(g).done
		clients := connectMany(g, 1, "Cookie", "slow")
		if _, err := g.cache.Purge(cache.Purge{All: true}); err != nil {
			t.Fatal(err)
		}
		if n := count(clients); n["error"] != 1 || g.cache.Stats().Purges != 1 {
			t.Errorf("got %v after %d purges, want the error after one", n, g.cache.Stats().Purges)
		}
	})
}
