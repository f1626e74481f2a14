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

func TestDefaultTTL(t *testing.T) {
	t.Parallel()
	f := func(response, first, second string, after time.Duration, want cache.Outcome) {
		t.Helper()
		t.Run(testutil.CaseName(response, first, second, after), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := obedient("")
				g.policy.TTL = time.Minute
				defer g.cache.Close()
				sendAndWait(t, g, "GET\nRespond: "+response+first)
				time.Sleep(after)
				if outcome, _ := sendAndWait(t, g, "GET\nRespond: "+response+second); outcome != want {
					t.Errorf("%q for %q, then %q after %s: got a %s, want a %s", response, first, second, after, outcome, want)
				}
			})
		})
	}
	const cookie = "\nCookie: a=b"
	f("200 OK", "", "", 59*time.Second, cache.Hit)
	f("200 OK", "", "", time.Minute, cache.Miss)
	for _, response := range []string{"200 OK", "200 OK|Cache-Control: public"} {
		f(response, cookie, "", 0, cache.Miss)
		f(response, cookie, cookie, 0, cache.Miss)
		f(response, "", cookie, 0, cache.Miss)
	}
	for _, header := range []string{
		"Cache-Control: private", "Cache-Control: no-store", "Cache-Control: no-cache", "Cache-Control: max-age=0", "Expires: 0", "Set-Cookie: a=b",
		"Cache-Control: private|CDN-Cache-Control: public", "Cache-Control: Private;max-age=0", "Cache-Control: no-cache; no-store", "Pragma: no-cache",
		"Cache-Control: max-age=0|CDN-Cache-Control: stale-if-error=60", "Expires: 0|CDN-Cache-Control: public", "CDN-Cache-Control: No-Store",
	} {
		f("200 OK|"+header, "", "", 0, cache.Miss)
	}
	f("500 Internal Server Error", "", "", 0, cache.Miss)
	f("302 Found", "", "", 0, cache.Miss)
}

func TestWholeRangeFillsTheCache(t *testing.T) {
	t.Parallel()
	f := func(size int, cacheControl, acceptRanges string, status int, next cache.Outcome) {
		t.Helper()
		t.Run(testutil.CaseName(size, cacheControl, acceptRanges), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := newGateway(8<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", cacheControl)
					if acceptRanges == "bytes" && string(r.Header.Peek("Range")) == "bytes=0-" {
						resp.SetStatusCode(206)
						resp.Header.SetContentRange(0, size-1, size)
					}
					resp.SetBodyStream(strings.NewReader(strings.Repeat("a", size)), size)
					return nil
				})
				defer g.cache.Close()
				_, resp := sendAndWait(t, g, "GET\nRange: bytes=0-")
				got, want := string(resp.Header.Peek("Content-Range")), fmt.Sprintf("bytes 0-%d/%d", size-1, size)
				if resp.StatusCode() != status || (got == want) != (status == 206) || len(resp.Body()) != size {
					t.Errorf("%d bytes with %s: got %d bytes and %s", size, cacheControl, len(resp.Body()), &resp.Header)
				}
				if outcome, _ := sendAndWait(t, g, "GET\nRange: bytes=5-9"); outcome != next {
					t.Errorf("%d bytes with %s: the next range is a %s, want a %s", size, cacheControl, outcome, next)
				}
			})
		})
	}
	f(100_000, "max-age=60", "none", 206, cache.Hit)
	f(100_000, "max-age=60", "bytes", 206, cache.Hit)
	f(100_000, "private", "bytes", 206, cache.Miss)
	f(1<<20, "max-age=60", "bytes", 206, cache.Miss) // too large
	f(100_000, "private", "none", 200, cache.Miss)   // nobody could answer the next range
}

// Many handlers for video reject a request without Range. This one has 20 bytes.
func TestUpstreamThatNeedsARange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			response := "400 Bad Request"
			if from, ok := strings.CutPrefix(string(r.Header.Peek("Range")), "bytes="); ok {
				response = "206 Partial Content\nCache-Control: max-age=60\nContent-Range: bytes " + from + "19/20"
			}
			return (&script{responses: []string{response}}).forward(r, resp)
		})
		defer g.cache.Close()
		expect := func(request, want string) {
			t.Helper()
			outcome, resp := sendAndWait(t, g, request)
			if got := fmt.Sprintf("%s %d %s", outcome, resp.StatusCode(), resp.Header.Peek("Content-Range")); got != want {
				t.Errorf("%q: got %q, want %q", request, got, want)
			}
		}
		expect("GET\nRange: bytes=0-", "miss 206 bytes 0-19/20")
		expect("GET\nRange: bytes=5-", "hit 206 bytes 5-19/20")
		expect("GET", "hit 200 ")
		time.Sleep(time.Minute)
		expect("GET\nRange: bytes=5-", "miss 206 bytes 5-19/20")
		expect("GET\nRange: bytes=0-", "miss 206 bytes 0-19/20")
		expect("GET\nRange: bytes=5-", "hit 206 bytes 5-19/20")
	})
}

// Whatever part the leader gets, requests without Range get the whole body, and share one request for it.
func TestRequestsThatWaitForARange(t *testing.T) {
	t.Parallel()
	for contentRange, wantRequests := range map[string]int32{"0-19/20": 1, "0-19/50": 2, "0-19/*": 2, "0-49/50": 2} {
		t.Run(testutil.CaseName(contentRange), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := obedient("max-age=60")
				defer g.cache.Close()
				requests := delayUpstream(g)
				leader := connect(g, "Range", "bytes=0-", "Respond", "206 Partial|Cache-Control: max-age=60|Content-Range: bytes "+contentRange)
				synctest.Wait()
				waiters := connectMany(g, 5)
				count(append(waiters, leader))
				if got := values(&leader.response, "Content-Range"); leader.response.StatusCode() != 206 || got != "bytes "+contentRange {
					t.Errorf("%s: the leader got %s", contentRange, &leader.response.Header)
				}
				for _, c := range waiters {
					if c.response.StatusCode() != 200 || values(&c.response, "Content-Range") != "" {
						t.Errorf("%s: a request without Range got %s", contentRange, &c.response.Header)
					}
				}
				if got := requests.Load(); got != wantRequests {
					t.Errorf("%s: the upstream got %d requests, want %d", contentRange, got, wantRequests)
				}
			})
		})
	}
}

func TestForwardedRequestsHaveADetail(t *testing.T) {
	t.Parallel()
	g := obedient("max-age=60")
	defer g.cache.Close()
	for request, want := range map[string]string{
		"POST": "method", "GET\nContent-Length: 2\n": "body", "GET\nUpgrade: websocket": "websocket", "GET\nX-HTTP-Method: PUT": "method-override",
		"GET\nA_B: 1": "header-name", "GET\nIf-Match: *": "precondition", "GET\nA: " + strings.Repeat(",", 300): "long-header",
		"HEAD": "head", "GET\nRange: bytes=1-": "range", "GET\nRange: bytes=0-\nIf-Range: \"a\"": "range", "GET\nCache-Control: no-store": "request-directive",
	} {
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			if _, resp, _ := send(t, g, request); !strings.HasSuffix(string(resp.Header.Peek("Cache-Status")), "; detail="+want) {
				t.Errorf("%q: got %s, want the detail %s", request, resp.Header.Peek("Cache-Status"), want)
			}
		})
	}
}
