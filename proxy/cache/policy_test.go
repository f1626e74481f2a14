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

	type testCase struct {
		response      string
		firstHeaders  string
		secondHeaders string
		after         time.Duration // between the two requests
		want          cache.Outcome // of the second request
	}
	f := func(test testCase) {
		t.Helper()
		name := testutil.CaseName(test.response, test.firstHeaders, test.secondHeaders, test.after)
		t.Run(name, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := obedient("")
				g.policy.TTL = time.Minute
				defer g.cache.Close()
				sendAndWait(t, g, "GET\nRespond: "+test.response+test.firstHeaders)
				time.Sleep(test.after)
				outcome, _ := sendAndWait(t, g, "GET\nRespond: "+test.response+test.secondHeaders)
				if outcome != test.want {
					t.Errorf("%q for %q, then %q after %s: got a %s, want a %s",
						test.response, test.firstHeaders, test.secondHeaders, test.after, outcome, test.want)
				}
			})
		})
	}

	const cookie = "\nCookie: a=b"
	f(testCase{response: "200 OK", after: 59 * time.Second, want: cache.Hit})
	f(testCase{response: "200 OK", after: time.Minute, want: cache.Miss})
	for _, response := range []string{"200 OK", "200 OK|Cache-Control: public"} {
		f(testCase{response: response, firstHeaders: cookie, want: cache.Miss})
		f(testCase{response: response, firstHeaders: cookie, secondHeaders: cookie, want: cache.Miss})
		f(testCase{response: response, secondHeaders: cookie, want: cache.Miss})
	}
	for _, header := range []string{
		"Cache-Control: private",
		"Cache-Control: no-store",
		"Cache-Control: no-cache",
		"Cache-Control: max-age=0",
		"Expires: 0",
		"Set-Cookie: a=b",
		"Cache-Control: private|CDN-Cache-Control: public",
		"Cache-Control: Private;max-age=0",
		"Cache-Control: no-cache; no-store",
		"Pragma: no-cache",
		"Cache-Control: max-age=0|CDN-Cache-Control: stale-if-error=60",
		"Expires: 0|CDN-Cache-Control: public",
		"CDN-Cache-Control: No-Store",
	} {
		f(testCase{response: "200 OK|" + header, want: cache.Miss})
	}
	f(testCase{response: "500 Internal Server Error", want: cache.Miss})
	f(testCase{response: "302 Found", want: cache.Miss})
}

func TestWholeRangeFillsTheCache(t *testing.T) {
	t.Parallel()

	type testCase struct {
		size         int // of the body, in bytes
		cacheControl string
		acceptRanges string
		wantStatus   int
		wantNext     cache.Outcome // of a request for another range
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.size, test.cacheControl, test.acceptRanges), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				g := newGateway(8<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", test.cacheControl)
					if test.acceptRanges == "bytes" && string(r.Header.Peek("Range")) == "bytes=0-" {
						resp.SetStatusCode(206)
						resp.Header.SetContentRange(0, test.size-1, test.size)
					}
					resp.SetBodyStream(strings.NewReader(strings.Repeat("a", test.size)), test.size)
					return nil
				})
				defer g.cache.Close()
				_, resp := sendAndWait(t, g, "GET\nRange: bytes=0-")

				got := string(resp.Header.Peek("Content-Range"))
				want := fmt.Sprintf("bytes 0-%d/%d", test.size-1, test.size)
				if resp.StatusCode() != test.wantStatus ||
					(got == want) != (test.wantStatus == 206) ||
					len(resp.Body()) != test.size {
					t.Errorf("%d bytes with %s: got %d bytes and %s",
						test.size, test.cacheControl, len(resp.Body()), &resp.Header)
				}
				if outcome, _ := sendAndWait(t, g, "GET\nRange: bytes=5-9"); outcome != test.wantNext {
					t.Errorf("%d bytes with %s: the next range is a %s, want a %s",
						test.size, test.cacheControl, outcome, test.wantNext)
				}
			})
		})
	}

	f(testCase{
		size:         100_000,
		cacheControl: "max-age=60",
		acceptRanges: "none",
		wantStatus:   206,
		wantNext:     cache.Hit,
	})
	f(testCase{
		size:         100_000,
		cacheControl: "max-age=60",
		acceptRanges: "bytes",
		wantStatus:   206,
		wantNext:     cache.Hit,
	})
	f(testCase{
		size:         100_000,
		cacheControl: "private",
		acceptRanges: "bytes",
		wantStatus:   206,
		wantNext:     cache.Miss,
	})
	f(testCase{ // too large
		size:         1 << 20,
		cacheControl: "max-age=60",
		acceptRanges: "bytes",
		wantStatus:   206,
		wantNext:     cache.Miss,
	})
	f(testCase{ // nobody could answer the next range
		size:         100_000,
		cacheControl: "private",
		acceptRanges: "none",
		wantStatus:   200,
		wantNext:     cache.Miss,
	})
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
			got := fmt.Sprintf("%s %d %s", outcome, resp.StatusCode(), resp.Header.Peek("Content-Range"))
			if got != want {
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
				partial := "206 Partial|Cache-Control: max-age=60|Content-Range: bytes " + contentRange
				leader := connect(g, "Range", "bytes=0-", "Respond", partial)
				synctest.Wait()
				waiters := connectMany(g, 5)
				count(append(waiters, leader))
				got := values(&leader.response, "Content-Range")
				if leader.response.StatusCode() != 206 || got != "bytes "+contentRange {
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
		"POST":                                  "method",
		"GET\nContent-Length: 2\n":              "body",
		"GET\nUpgrade: websocket":               "websocket",
		"GET\nX-HTTP-Method: PUT":               "method-override",
		"GET\nA_B: 1":                           "header-name",
		"GET\nIf-Match: *":                      "precondition",
		"GET\nA: " + strings.Repeat(",", 300):   "long-header",
		"HEAD":                                  "head",
		"GET\nRange: bytes=1-":                  "range",
		"GET\nRange: bytes=0-\nIf-Range: \"a\"": "range",
		"GET\nCache-Control: no-store":          "request-directive",
	} {
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			_, resp, _ := send(t, g, request)
			if !strings.HasSuffix(string(resp.Header.Peek("Cache-Status")), "; detail="+want) {
				t.Errorf("%q: got %s, want the detail %s", request, resp.Header.Peek("Cache-Status"), want)
			}
		})
	}
}
