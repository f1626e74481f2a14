package cache_test

import (
	"cmp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Policy.TTL, here a minute, gives a lifetime to responses that say nothing about caching. It never overrules the
// upstream, and never applies to requests with credentials.
func TestDefaultTTLAppliesOnlyToAnonymousResponsesWithoutRules(t *testing.T) {
	t.Parallel()
	type testCase struct {
		response      string
		firstRequest  string        // the default is "GET /"
		after         time.Duration // between the two requests
		secondRequest string        // the default is "GET /"
		want          cache.Outcome // of the second request
	}
	f := func(test testCase) {
		t.Run(testutil.CaseName(test.response, test.firstRequest, test.secondRequest, test.after), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{test.response, test.response}}
				proxy := newStaleIfErrorGateway(upstream.forward)
				proxy.policy.TTL = time.Minute
				defer proxy.cache.Close()
				sendAndSettle(t, proxy, cmp.Or(test.firstRequest, "GET /"))

				time.Sleep(test.after)
				second := sendAndSettle(t, proxy, cmp.Or(test.secondRequest, "GET /"))

				if second.outcome != test.want {
					t.Errorf("%+v: got a %s", test, second.outcome)
				}
			})
		})
	}

	f(testCase{response: "200 OK", after: 59 * time.Second, want: cache.Hit})
	f(testCase{response: "200 OK", after: time.Minute, want: cache.Miss})

	// One request or both have credentials.
	const ofUser = "GET /\nCookie: a=b"
	for _, response := range []string{"200 OK", "200 OK\nCache-Control: public"} {
		f(testCase{response: response, firstRequest: ofUser, want: cache.Miss})
		f(testCase{response: response, firstRequest: ofUser, secondRequest: ofUser, want: cache.Miss})
		f(testCase{response: response, secondRequest: ofUser, want: cache.Miss})
	}

	// The upstream objects to caching, even if it does so with invalid syntax.
	for _, headers := range []string{
		"Cache-Control: private",
		"Cache-Control: no-store",
		"Cache-Control: no-cache",
		"Cache-Control: max-age=0",
		"Expires: 0",
		"Set-Cookie: a=b",
		"Cache-Control: private\nCDN-Cache-Control: public",
		"Cache-Control: Private;max-age=0",
		"Cache-Control: no-cache; no-store",
		"Pragma: no-cache",
		"Cache-Control: max-age=0\nCDN-Cache-Control: stale-if-error=60",
		"Expires: 0\nCDN-Cache-Control: public",
		"CDN-Cache-Control: No-Store",
	} {
		f(testCase{response: okWith(headers), want: cache.Miss})
	}

	// The status is not cacheable by default.
	f(testCase{response: "500 Internal Server Error", want: cache.Miss})
	f(testCase{response: "302 Found", want: cache.Miss})
}

// Video players begin with "Range: bytes=0-". That is the whole body, so it can be stored and serve later ranges.
func TestWholeRangeFillsTheCache(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name           string
		size           int // of the body, in bytes
		cacheControl   string
		supportsRanges bool // the upstream does

		wantStatus       int
		wantContentRange string
		wantNext         cache.Outcome // of a request for another range
	}{
		{
			name:             "the cache turns a 200 into a 206",
			size:             100_000,
			cacheControl:     "max-age=60",
			wantStatus:       206,
			wantContentRange: "bytes 0-99999/100000",
			wantNext:         cache.Hit,
		},
		{
			name:             "a 206 is stored",
			size:             100_000,
			cacheControl:     "max-age=60",
			supportsRanges:   true,
			wantStatus:       206,
			wantContentRange: "bytes 0-99999/100000",
			wantNext:         cache.Hit,
		},
		{
			name:             "a private 206 is passed on",
			size:             100_000,
			cacheControl:     "private",
			supportsRanges:   true,
			wantStatus:       206,
			wantContentRange: "bytes 0-99999/100000",
			wantNext:         cache.Miss,
		},
		{
			name:             "a 206 that is too large is passed on",
			size:             1 * MiB, // a body may have 1/32 of the cache's 8 MiB
			cacheControl:     "max-age=60",
			supportsRanges:   true,
			wantStatus:       206,
			wantContentRange: "bytes 0-1048575/1048576",
			wantNext:         cache.Miss,
		},
		{
			name:         "a private 200 stays a 200, because nobody could serve the next range",
			size:         100_000,
			cacheControl: "private",
			wantStatus:   200,
			wantNext:     cache.Miss,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newGateway(8*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					if test.supportsRanges && string(r.Header.Peek("Range")) == "bytes=0-" {
						resp.SetStatusCode(206)
						resp.Header.SetContentRange(0, test.size-1, test.size)
					}
					return streamAtOnce(test.cacheControl, test.size)(r, resp)
				})
				defer proxy.cache.Close()

				first := sendAndSettle(t, proxy, "GET /", "Range: bytes=0-")

				if first.status() != test.wantStatus || first.header("Content-Range") != test.wantContentRange {
					t.Errorf("got %d with Content-Range %q, want %d with %q",
						first.status(), first.header("Content-Range"), test.wantStatus, test.wantContentRange)
				}
				if got := len(first.readBody()); got != test.size {
					t.Errorf("got %d bytes, want %d", got, test.size)
				}

				if next := sendAndSettle(t, proxy, "GET /", "Range: bytes=5-9"); next.outcome != test.wantNext {
					t.Errorf("the next range is a %s, want a %s", next.outcome, test.wantNext)
				}
			})
		})
	}
}

// Many handlers for video reject a request without Range, so the cache must not remove that header to fill itself.
func TestUpstreamThatNeedsARangeIsCached(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The upstream's body has 20 bytes.
		proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			from, hasRange := strings.CutPrefix(string(r.Header.Peek("Range")), "bytes=")
			if !hasRange {
				return fillResponse(resp, "400 Bad Request")
			}
			return fillResponse(resp, "206 Partial\nCache-Control: max-age=60\nContent-Range: bytes "+from+"19/20")
		})
		defer proxy.cache.Close()
		type result struct {
			outcome      cache.Outcome
			status       int
			contentRange string
		}
		expect := func(request string, want result) {
			t.Helper()
			client := sendAndSettle(t, proxy, request)
			if got := (result{client.outcome, client.status(), client.header("Content-Range")}); got != want {
				t.Errorf("%q: got %+v, want %+v", request, got, want)
			}
		}

		// The whole range fills the cache for all requests.
		expect("GET /\nRange: bytes=0-", result{cache.Miss, 206, "bytes 0-19/20"})
		expect("GET /\nRange: bytes=5-", result{cache.Hit, 206, "bytes 5-19/20"})
		expect("GET /", result{outcome: cache.Hit, status: 200})

		// Once the response is stale, a part is forwarded, and the whole range fills the cache again.
		time.Sleep(time.Minute)
		expect("GET /\nRange: bytes=5-", result{cache.Miss, 206, "bytes 5-19/20"})
		expect("GET /\nRange: bytes=0-", result{cache.Miss, 206, "bytes 0-19/20"})
		expect("GET /\nRange: bytes=5-", result{cache.Hit, 206, "bytes 5-19/20"})
	})
}

// The leader asks for a range and gets 20 bytes. Waiters without Range share them only if they are the whole body.
// Otherwise, they share one more request.
func TestWaitersNeverGetThePartialResponseOfTheirLeader(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		contentRange string
		wantRequests int32
	}{
		{"the whole body", "bytes 0-19/20", 1},
		{"a part", "bytes 0-19/50", 2},
		{"an unknown total", "bytes 0-19/*", 2},
		{"fewer bytes than the range says", "bytes 0-49/50", 2},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
				defer proxy.cache.Close()
				requests := delayUpstream(proxy, time.Second)

				leader := start(t, proxy, "GET /", "Range: bytes=0-",
					upstreamSends("206 Partial", "Cache-Control: max-age=60", "Content-Range: "+test.contentRange))
				waiters := startMany(t, proxy, 5, "GET /")
				leader.wait()
				waitForAll(waiters)

				if leader.status() != 206 || leader.header("Content-Range") != test.contentRange {
					t.Errorf("the leader got %s, want the upstream's 206", &leader.response.Header)
				}
				for _, waiter := range waiters {
					if waiter.status() != 200 || waiter.header("Content-Range") != "" {
						t.Errorf("a waiter got %s, want a 200 without Content-Range", &waiter.response.Header)
					}
				}
				expectRequests(t, requests, test.wantRequests)
			})
		})
	}
}

func TestCacheStatusSaysWhyARequestWasForwarded(t *testing.T) {
	t.Parallel()
	proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
	defer proxy.cache.Close()
	f := func(request, wantDetail string) {
		t.Run(testutil.CaseName(request), func(t *testing.T) {
			got := send(t, proxy, request).header("Cache-Status")
			if !strings.HasSuffix(got, "; detail="+wantDetail) {
				t.Errorf("%q: got Cache-Status: %s, want the detail %s", request, got, wantDetail)
			}
		})
	}

	f("POST /", "method")
	f("GET /\nContent-Length: 2\n\nab", "body")
	f("GET /\nUpgrade: websocket", "websocket")
	f("GET /\nX-HTTP-Method: PUT", "method-override")
	f("GET /\nA_B: 1", "header-name") // the upstream may read it as A-B
	f("GET /\nIf-Match: *", "precondition")
	f("GET /\nA: "+strings.Repeat(",", 300), "long-header") // more than maxCommas, which is 256
	// The cache could answer these, but has nothing stored, and they cannot fill it.
	f("HEAD /", "head")
	f("GET /\nRange: bytes=1-", "range")
	f("GET /\nRange: bytes=0-\nIf-Range: \"a\"", "range") // with If-Range, even the whole range does not
	f("GET /\nCache-Control: no-store", "request-directive")
}
