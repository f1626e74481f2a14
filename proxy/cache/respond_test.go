package cache_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The stored body is "body of the upstream", with 20 bytes.
func TestConditionsAndRanges(t *testing.T) {
	t.Parallel()
	// sendAfterStore stores the response in a new cache, then sends a request with the given headers.
	sendAfterStore := func(t *testing.T, headers string) (cache.Outcome, *fasthttp.Response) {
		t.Helper()
		g := newGateway(1<<20, (&script{responses: []string{
			"200 Fine\nCache-Control: max-age=60\nETag: \"a\"\nLast-Modified: " + date(-100) + "\nDate: " + date(0),
		}}).forward)
		t.Cleanup(g.cache.Close)
		_, _, _ = send(t, g, "GET")
		outcome, resp, _ := send(t, g, "GET\n"+headers)
		next, whole, _ := send(t, g, "GET")
		if next != cache.Hit || whole.StatusCode() != 200 || string(whole.Body()) != "body of the upstream" {
			t.Errorf("the next request got a %s with status %d and body %q, want the stored response",
				next, whole.StatusCode(), whole.Body())
		}
		return outcome, resp
	}
	for _, test := range []struct {
		headers string
		status  int
		body    string
	}{
		{"If-None-Match: \"a\"", 304, ""},
		{"If-None-Match: W/\"a\"", 304, ""},
		{"If-None-Match: \"b\", \"a\"", 304, ""},
		{"If-None-Match: \"b\"\nIf-None-Match: *", 304, ""},
		{"If-None-Match: \"b\"", 200, "body of the upstream"},
		{"If-None-Match: \"b\"\nIf-Modified-Since: " + date(0), 200, "body of the upstream"}, // the tag wins
		{"If-Modified-Since: " + date(-100), 304, ""},
		{"If-Modified-Since: " + date(-101), 200, "body of the upstream"},
		{"If-Modified-Since: yesterday", 200, "body of the upstream"},

		{"Range: bytes=0-3", 206, "body"},
		{"Range: bytes=12-", 206, "upstream"},
		{"Range: bytes=12-99999999999999999999", 206, "upstream"},
		{"Range: bytes=-8", 206, "upstream"},
		{"Range: bytes=-100", 206, "body of the upstream"},
		{"Range: bytes=20-", 416, ""},
		{"Range: bytes=-0", 416, ""},
		{"Range: bytes=3-0", 200, "body of the upstream"},
		{"Range: bytes=-", 200, "body of the upstream"},
		{"Range: bytes=0-3,5-6", 200, "body of the upstream"},
		{"Range: lines=0-3", 200, "body of the upstream"},
		{"Range: bytes=0-3\nIf-Range: \"a\"", 206, "body"},
		{"Range: bytes=0-3\nIf-Range: \"b\"", 200, "body of the upstream"},
		{"Range: bytes=0-3\nIf-Range: W/\"a\"", 200, "body of the upstream"},
		{"Range: bytes=0-3\nIf-Range: " + date(-100), 206, "body"},
		{"Range: bytes=0-3\nIf-Range: " + date(-99), 200, "body of the upstream"},
		{"Range: bytes=0-3\nIf-None-Match: \"a\"", 304, ""},
	} {
		t.Run(testutil.CaseName(test.headers), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				outcome, resp := sendAfterStore(t, test.headers)
				if outcome != cache.Hit || resp.StatusCode() != test.status || string(resp.Body()) != test.body {
					t.Errorf("%q: got a %s with status %d and body %q, want %d and %q",
						test.headers, outcome, resp.StatusCode(), resp.Body(), test.status, test.body)
				}
				if phrase := resp.Header.StatusMessage(); test.status != 200 && len(phrase) > 0 {
					t.Errorf("%q: the reason phrase of the stored response is used: %s", test.headers, phrase)
				}
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		_, resp := sendAfterStore(t, "Range: bytes=0-3")
		if got := string(resp.Header.Peek("Content-Range")); got != "bytes 0-3/20" {
			t.Errorf("got Content-Range: %s", got)
		}
		if _, resp = sendAfterStore(t, "Range: bytes=20-"); string(resp.Header.Peek("Content-Range")) != "bytes */20" {
			t.Errorf("got Content-Range: %s for a range behind the end", resp.Header.Peek("Content-Range"))
		}
	})
}

func TestStoredHeaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(1<<20, (&script{responses: []string{
			"200 OK\nCache-Control: max-age=60\nDate: " + date(0) + "\n" +
				"X-Own: 1\nX-Own: 2\nContent-Type: text/css\nContent-Encoding: br\nServer: nginx\n" +
				"Age: 7\nRateLimit: \"a\";r=5\nX-Request-Id: 1\nServer-Timing: db\n" +
				"X-RateLimit-Used: 3\nAuthentication-Info: a\nCache-Status: cdn; hit",
		}}).forward)
		defer g.cache.Close()
		_, first, _ := send(t, g, "GET")
		time.Sleep(3 * time.Second)
		_, second, _ := send(t, g, "GET")
		for _, test := range []struct{ name, first, second string }{
			{name: "Date", first: date(0), second: date(0)},
			{name: "X-Own", first: "1 2", second: "1 2"},
			{name: "Content-Type", first: "text/css", second: "text/css"},
			{name: "Content-Encoding", first: "br", second: "br"},
			{name: "Server", first: "nginx", second: "nginx"},
			{name: "Age", first: "7", second: "10"},
			{name: "Ratelimit", first: "\"a\";r=5", second: ""}, // another client's quota
			{name: "X-Ratelimit-Used", first: "3", second: ""},
			{name: "Authentication-Info", first: "a", second: ""},
			{name: "X-Request-Id", first: "1", second: ""},
			{name: "Server-Timing", first: "db", second: ""},
			{
				name:   "Cache-Status",
				first:  "cdn; hit gateway; fwd=uri-miss; fwd-status=200; stored",
				second: "cdn; hit gateway; hit; ttl=50",
			},
		} {
			if got := values(first, test.name); got != test.first {
				t.Errorf("the first response has %s: %s, want %s", test.name, got, test.first)
			}
			if got := values(second, test.name); got != test.second {
				t.Errorf("the second response has %s: %s, want %s", test.name, got, test.second)
			}
		}
	})
}

func values(resp *fasthttp.Response, name string) string {
	var all []string
	for _, value := range resp.Header.PeekAll(name) {
		all = append(all, string(value))
	}
	return strings.Join(all, " ")
}

// The cache asks whether a stale response is still valid, whatever the client already has.
func TestRevalidation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := &script{responses: []string{
			"200 OK\nCache-Control: max-age=2\nETag: \"a\"\nLast-Modified: " + date(-100) + "\n" +
				"X-Own: old\nX-Kept: 1\nContent-Type: text/css",
			"304 Not Modified\nCache-Control: max-age=60\nETag: \"a\"\nDate: " + date(10) + "\n" +
				"X-Own: new\nContent-Type: text/plain\nContent-Length: 3",
		}}
		g := newGateway(1<<20, upstream.forward)
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		time.Sleep(10 * time.Second)
		outcome, resp, err := send(t, g, "GET\nIf-None-Match: \"other\"\nRange: bytes=0-3")
		if outcome != cache.Miss || err != nil || resp.StatusCode() != 206 || string(resp.Body()) != "body" {
			t.Errorf("got a %s with status %d and body %q (error %v)", outcome, resp.StatusCode(), resp.Body(), err)
		}
		asked := &upstream.requests[1].Header
		if string(asked.Peek("If-None-Match")) != `"a"` ||
			string(asked.Peek("If-Modified-Since")) != date(-100) ||
			len(asked.Peek("Range")) > 0 {
			t.Errorf("the cache has asked with %s", asked)
		}
		time.Sleep(30 * time.Second)
		outcome, resp, _ = send(t, g, "GET")
		got := []string{
			string(outcome),
			values(resp, "X-Own"),
			values(resp, "X-Kept"),
			values(resp, "Content-Type"),
			values(resp, "Date"),
			values(resp, "Age"),
			string(resp.Body()),
		}
		want := []string{"hit", "new", "1", "text/css", date(10), "30", "body of the upstream"}
		if strings.Join(got, "|") != strings.Join(want, "|") {
			t.Errorf("after the revalidation, the cache has %q, want %q", got, want)
		}
	})
}

// With no-cache, each request is validated by the upstream, and the body is not sent again.
func TestNoCacheIsRevalidatedEachTime(t *testing.T) {
	t.Parallel()
	confirmed := "304 Not Modified\nCache-Control: no-cache\nETag: \"a\""
	upstream := &script{responses: []string{
		"200 OK\nCache-Control: no-cache\nETag: \"a\"",
		confirmed,
		confirmed,
		"200 OK\nCache-Control: no-store",
	}}
	g := newGateway(1<<20, upstream.forward)
	defer g.cache.Close()
	for i := range 4 {
		outcome, resp, err := send(t, g, "GET")
		if outcome != cache.Miss || err != nil || resp.StatusCode() != 200 ||
			string(resp.Body()) != "body of the upstream" {
			t.Errorf("request %d: got a %s with status %d and body %q (error %v)",
				i, outcome, resp.StatusCode(), resp.Body(), err)
		}
	}
	if len(upstream.requests) != 4 {
		t.Errorf("the upstream got %d requests, want 4", len(upstream.requests))
	}
}

// Each case stores a response, lets it become stale, and then the upstream fails.
func TestStaleResponses(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name         string
		cacheControl string
		after        int // seconds
		request      string
		failure      string // the upstream's response to it, or empty for a closed connection
		want         cache.Outcome
		status       string // Cache-Status
	}{
		{
			name:         "a closed connection",
			cacheControl: "max-age=2",
			after:        5,
			request:      "GET",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-3; detail=stale-if-error",
		},
		{
			name:         "a 503",
			cacheControl: "max-age=2",
			after:        5,
			request:      "GET",
			failure:      "503 Unavailable",
			want:         cache.Stale,
			status:       "gateway; fwd=stale; fwd-status=503; detail=stale-if-error",
		},
		{
			name:         "HEAD",
			cacheControl: "max-age=2",
			after:        5,
			request:      "HEAD",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-3; detail=stale-if-error",
		},
		{
			name:         "a 503 to HEAD",
			cacheControl: "max-age=2",
			after:        5,
			request:      "HEAD",
			failure:      "503 Unavailable",
			want:         cache.Stale,
			status:       "gateway; fwd=stale; fwd-status=503; detail=stale-if-error",
		},
		{
			name:    "no lifetime",
			after:   5,
			request: "GET",
			want:    cache.Miss,
		},
		{
			name:         "a lifetime of zero",
			cacheControl: "public, max-age=0",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "no lifetime, but the upstream allows it",
			cacheControl: "stale-if-error=100",
			after:        5,
			request:      "GET",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-5; detail=stale-if-error",
		},
		{
			name:         "the same after more than a minute",
			cacheControl: "stale-if-error=100",
			after:        70,
			request:      "GET",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-70; detail=stale-if-error",
		},
		{
			name:         "too late",
			cacheControl: "max-age=2",
			after:        3605,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "the upstream allows less",
			cacheControl: "max-age=2, stale-if-error=2",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "the upstream allows more",
			cacheControl: "max-age=2, stale-if-error=7200",
			after:        5000,
			request:      "GET",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-4998; detail=stale-if-error",
		},
		{
			name:         "must-revalidate",
			cacheControl: "max-age=2, must-revalidate",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "proxy-revalidate",
			cacheControl: "max-age=2, proxy-revalidate",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "s-maxage",
			cacheControl: "s-maxage=2",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "no-cache",
			cacheControl: "no-cache",
			after:        5,
			request:      "GET",
			want:         cache.Miss,
		},
		{
			name:         "a user",
			cacheControl: "max-age=2",
			after:        5,
			request:      "GET\nAuthorization: a",
			want:         cache.Miss,
		},
		{
			name:         "revalidated later",
			cacheControl: "max-age=2, stale-while-revalidate=10",
			after:        5,
			request:      "GET",
			want:         cache.Stale,
			status:       "gateway; hit; ttl=-3; detail=revalidating",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{"200 OK\nCache-Control: " + test.cacheControl, test.failure}}
				g := newGateway(1<<20, upstream.forward)
				g.policy.StaleIfError = time.Hour
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				time.Sleep(time.Duration(test.after) * time.Second)
				outcome, resp, err := send(t, g, test.request)
				if outcome != test.want || (err == nil) != (test.want == cache.Stale) {
					t.Errorf("got a %s and the error %v, want a %s", outcome, err, test.want)
				}
				if got := values(resp, "Cache-Status"); got != test.status {
					t.Errorf("got Cache-Status: %s, want %s", got, test.status)
				}
			})
		})
	}
}

// A client can ask for stored responses only.
func TestOnlyIfCached(t *testing.T) {
	t.Parallel()
	upstream := &script{}
	g := newGateway(1<<20, upstream.forward)
	defer g.cache.Close()

	_, _, err := send(t, g, "GET\nCache-Control: only-if-cached")
	if err != cache.ErrNotStored || len(upstream.requests) > 0 { //nolint:errorlint // it is not wrapped
		t.Errorf("got %v after %d requests to the upstream, want %v", err, len(upstream.requests), cache.ErrNotStored)
	}
}

func TestUnsafeMethodsRemoveResponses(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		request, response string
		want              cache.Outcome
	}{
		{"POST", "200 OK", cache.Miss},
		{"PUT", "303 See Other", cache.Miss},
		{"DELETE", "204 No Content", cache.Miss},
		{"M-SEARCH", "200 OK", cache.Miss},
		{"POST", "500 Error", cache.Hit},
		{"DELETE", "403 Forbidden", cache.Hit},
		{"POST", "", cache.Hit},
		{"POST /other", "200 OK", cache.Hit},
		{"OPTIONS", "200 OK", cache.Hit},
	} {
		t.Run(testutil.CaseName(test.request, test.response), func(t *testing.T) {
			upstream := &script{responses: []string{"200 OK\nCache-Control: max-age=60", test.response}}
			g := newGateway(1<<20, upstream.forward)
			_, _, _ = send(t, g, "GET")
			_, _, _ = send(t, g, test.request)
			if got, _, _ := send(t, g, "GET"); got != test.want {
				t.Errorf("%s with %q: the next response is a %s, want a %s",
					test.request, test.response, got, test.want)
			}
			g.cache.Close()
		})
	}
}

func TestCloseSendsQueuedInvalidations(t *testing.T) {
	t.Parallel()
	withCluster(t, func(t *testing.T, _ *testCluster, stopping, other *testNode) {
		other.store("/items/1")
		sendAndWait(t, stopping.gateway, "PUT /items/1")
		stopping.cache.Close()
		other.receive(stopping.takeSent()...)
		other.want("")
	})
}
