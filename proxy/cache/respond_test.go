package cache_test

import (
	"cmp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// sendToStoredResponse sends a GET with the header lines to a new cache. That has stored upstreamBody with the ETag
// "a", last modified 100 s ago. The request must be a hit, and must leave the stored response as it is.
func sendToStoredResponse(t *testing.T, headers string) *client {
	t.Helper()
	upstream := &script{responses: []string{
		"200 Fine\nCache-Control: max-age=60\nETag: \"a\"\nLast-Modified: " + date(-100) + "\nDate: " + date(0),
	}}
	proxy := newGateway(1*MiB, upstream.forward)
	t.Cleanup(proxy.cache.Close)
	send(t, proxy, "GET /")

	client := send(t, proxy, "GET /", headers)

	if client.outcome != cache.Hit {
		t.Errorf("%q: got a %s, want a hit", headers, client.outcome)
	}
	next := send(t, proxy, "GET /")
	if next.outcome != cache.Hit || next.status() != 200 || next.readBody() != upstreamBody {
		t.Errorf("the next request got a %s with status %d and body %q, want the stored response",
			next.outcome, next.status(), next.readBody())
	}
	return client
}

// The stored response has the ETag "a", was last modified at date(-100), and its 20 bytes are "body of the upstream".
func TestCacheEvaluatesConditionsAndRanges(t *testing.T) {
	t.Parallel()
	tests := []struct {
		headers    string
		wantStatus int
		wantBody   string
	}{
		{`If-None-Match: "a"`, 304, ""},
		{`If-None-Match: W/"a"`, 304, ""},
		{`If-None-Match: "b", "a"`, 304, ""},
		{"If-None-Match: \"b\"\nIf-None-Match: *", 304, ""},
		{`If-None-Match: "b"`, 200, upstreamBody},
		{"If-None-Match: \"b\"\nIf-Modified-Since: " + date(0), 200, upstreamBody}, // the tag wins
		{"If-Modified-Since: " + date(-100), 304, ""},
		{"If-Modified-Since: " + date(-101), 200, upstreamBody},
		{"If-Modified-Since: yesterday", 200, upstreamBody},

		{"Range: bytes=0-3", 206, "body"},
		{"Range: bytes=12-", 206, "upstream"},
		{"Range: bytes=12-99999999999999999999", 206, "upstream"},
		{"Range: bytes=-8", 206, "upstream"},
		{"Range: bytes=-100", 206, upstreamBody},
		{"Range: bytes=20-", 416, ""}, // begins behind the last byte
		{"Range: bytes=-0", 416, ""},

		// Invalid and unsupported ranges are ignored.
		{"Range: bytes=3-0", 200, upstreamBody},
		{"Range: bytes=-", 200, upstreamBody},
		{"Range: bytes=0-3,5-6", 200, upstreamBody},
		{"Range: lines=0-3", 200, upstreamBody},

		// If-Range needs the strong ETag or the exact date.
		{"Range: bytes=0-3\nIf-Range: \"a\"", 206, "body"},
		{"Range: bytes=0-3\nIf-Range: \"b\"", 200, upstreamBody},
		{"Range: bytes=0-3\nIf-Range: W/\"a\"", 200, upstreamBody},
		{"Range: bytes=0-3\nIf-Range: " + date(-100), 206, "body"},
		{"Range: bytes=0-3\nIf-Range: " + date(-99), 200, upstreamBody},
		{"Range: bytes=0-3\nIf-None-Match: \"a\"", 304, ""}, // a met condition comes before the range
	}

	for _, test := range tests {
		t.Run(testutil.CaseName(test.headers), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := sendToStoredResponse(t, test.headers)

				if client.status() != test.wantStatus || client.readBody() != test.wantBody {
					t.Errorf("%q: got status %d and body %q, want %d and %q",
						test.headers, client.status(), client.readBody(), test.wantStatus, test.wantBody)
				}
				// The response was stored as "200 Fine". A client must not get "206 Fine".
				if phrase := client.response.Header.StatusMessage(); test.wantStatus != 200 && len(phrase) > 0 {
					t.Errorf("%q: the reason phrase of the stored 200 is used: %s", test.headers, phrase)
				}
			})
		})
	}
}

func TestRangeOfAStoredResponseHasAContentRange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := func(header, want string) {
			t.Helper()
			if got := sendToStoredResponse(t, header).header("Content-Range"); got != want {
				t.Errorf("%s: got Content-Range: %s, want %s", header, got, want)
			}
		}

		// The body has 20 bytes.
		f("Range: bytes=0-3", "bytes 0-3/20")
		f("Range: bytes=20-", "bytes */20")
	})
}

func TestHitHasTheStoredHeadersExceptThoseAboutOneRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, respondOK(
			"Cache-Control: max-age=60",
			"Date: "+date(0),
			"X-Own: 1",
			"X-Own: 2",
			"Content-Type: text/css",
			"Content-Encoding: br",
			"Server: nginx",
			"Age: 7",
			`RateLimit: "a";r=5`,
			"X-Request-Id: 1",
			"Server-Timing: db",
			"X-RateLimit-Used: 3",
			"Authentication-Info: a",
			"Cache-Status: cdn; hit",
		))
		defer proxy.cache.Close()

		miss := send(t, proxy, "GET /")
		time.Sleep(3 * time.Second)
		hit := send(t, proxy, "GET /")

		headers := []struct{ name, wantInMiss, wantInHit string }{
			{"Date", date(0), date(0)},
			{"X-Own", "1 2", "1 2"},
			{"Content-Type", "text/css", "text/css"},
			{"Content-Encoding", "br", "br"},
			{"Server", "nginx", "nginx"},
			{"Age", "7", "10"}, // 3 s later

			// These describe the first client's quota or request.
			{"Ratelimit", `"a";r=5`, ""},
			{"X-Ratelimit-Used", "3", ""},
			{"Authentication-Info", "a", ""},
			{"X-Request-Id", "1", ""},
			{"Server-Timing", "db", ""},

			{
				name:       "Cache-Status",
				wantInMiss: "cdn; hit gateway; fwd=uri-miss; fwd-status=200; stored",
				wantInHit:  "cdn; hit gateway; hit; ttl=50", // a lifetime of 60 s at an age of 10
			},
		}
		for _, header := range headers {
			if got := miss.header(header.name); got != header.wantInMiss {
				t.Errorf("the miss has %s: %q, want %q", header.name, got, header.wantInMiss)
			}
			if got := hit.header(header.name); got != header.wantInHit {
				t.Errorf("the hit has %s: %q, want %q", header.name, got, header.wantInHit)
			}
		}
	})
}

func TestRevalidationUsesTheStoredValidatorsAndUpdatesTheHeaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		upstream := &script{responses: []string{
			`200 OK
Cache-Control: max-age=2
ETag: "a"
Last-Modified: ` + date(-100) + `
X-Own: old
X-Kept: 1
Content-Type: text/css`,
			`304 Not Modified
Cache-Control: max-age=60
ETag: "a"
Date: ` + date(10) + `
X-Own: new
Content-Type: text/plain
Content-Length: 3`,
		}}
		proxy := newGateway(1*MiB, upstream.forward)
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(10 * time.Second) // the response becomes stale, at the Date of the 304

		// The cache asks about its own stale response, whatever the client has and wants.
		client := send(t, proxy, "GET /", `If-None-Match: "other"`, "Range: bytes=0-3")
		if client.outcome != cache.Miss || client.err != nil {
			t.Errorf("got a %s (error %v), want a miss", client.outcome, client.err)
		}
		if client.status() != 206 || client.readBody() != "body" {
			t.Errorf(`got status %d with %q, want 206 with "body"`, client.status(), client.readBody())
		}
		wantForwarded := map[string]string{"If-None-Match": `"a"`, "If-Modified-Since": date(-100), "Range": ""}
		for name, want := range wantForwarded {
			if got := string(upstream.requests[1].Header.Peek(name)); got != want {
				t.Errorf("the upstream got %s: %q, want %q", name, got, want)
			}
		}

		// The 304 has renewed the lifetime and the headers, except those that describe the body.
		time.Sleep(30 * time.Second)
		later := send(t, proxy, "GET /")
		if later.outcome != cache.Hit || later.readBody() != upstreamBody {
			t.Errorf("later: got a %s with %q, want a hit with the whole body", later.outcome, later.readBody())
		}
		wantHeaders := map[string]string{
			"X-Own":        "new",
			"X-Kept":       "1",
			"Content-Type": "text/css",
			"Date":         date(10),
			"Age":          "30",
		}
		for name, want := range wantHeaders {
			if got := later.header(name); got != want {
				t.Errorf("later: got %s: %q, want %q", name, got, want)
			}
		}
	})
}

// With no-cache, each request is validated by the upstream, and the body is not sent again.
func TestNoCacheIsRevalidatedEachTime(t *testing.T) {
	t.Parallel()
	const notModified = "304 Not Modified\nCache-Control: no-cache\nETag: \"a\""
	upstream := &script{responses: []string{
		"200 OK\nCache-Control: no-cache\nETag: \"a\"",
		notModified,
		notModified,
		"200 OK\nCache-Control: no-store", // a revalidation can also yield a new response that cannot be stored
	}}
	proxy := newGateway(1*MiB, upstream.forward)
	defer proxy.cache.Close()

	for i := range 4 {
		client := send(t, proxy, "GET /")
		if client.outcome != cache.Miss || client.err != nil {
			t.Errorf("request %d: got a %s (error %v), want a miss", i, client.outcome, client.err)
		}
		if client.status() != 200 || client.readBody() != upstreamBody {
			t.Errorf("request %d: got %d with %q, want 200 with the body", i, client.status(), client.readBody())
		}
	}

	if len(upstream.requests) != 4 {
		t.Fatalf("the upstream got %d requests, want 4", len(upstream.requests))
	}
	for i, want := range []string{"", `"a"`, `"a"`, `"a"`} {
		if got := string(upstream.requests[i].Header.Peek("If-None-Match")); got != want {
			t.Errorf("request %d: the upstream got If-None-Match: %q, want %q", i, got, want)
		}
	}
}

// A response is stored, and is no longer fresh when the upstream fails. The client gets either that response or the
// error. The policy allows stale responses for an hour, but what the upstream has said takes precedence.
func TestWhichStaleResponsesReplaceAnError(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		cacheControl string
		afterSeconds int
		request      string
		failure      string // the upstream's response; the default is a closed connection

		want            cache.Outcome // a miss gets the error
		wantCacheStatus string        // its ttl is the lifetime minus afterSeconds
	}{
		{
			// Without a status from the upstream, Cache-Status calls a stale response a hit.
			name:            "a closed connection",
			cacheControl:    "max-age=2",
			afterSeconds:    5,
			request:         "GET /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-3; detail=stale-if-error",
		},
		{
			name:            "a 503",
			cacheControl:    "max-age=2",
			afterSeconds:    5,
			request:         "GET /",
			failure:         "503 Unavailable",
			want:            cache.Stale,
			wantCacheStatus: "gateway; fwd=stale; fwd-status=503; detail=stale-if-error",
		},
		{
			name:            "a closed connection for HEAD",
			cacheControl:    "max-age=2",
			afterSeconds:    5,
			request:         "HEAD /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-3; detail=stale-if-error",
		},
		{
			name:            "a 503 to HEAD",
			cacheControl:    "max-age=2",
			afterSeconds:    5,
			request:         "HEAD /",
			failure:         "503 Unavailable",
			want:            cache.Stale,
			wantCacheStatus: "gateway; fwd=stale; fwd-status=503; detail=stale-if-error",
		},
		{
			// The policy's hour applies only to responses that had a lifetime.
			name:         "no lifetime",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:         "a lifetime of zero",
			cacheControl: "public, max-age=0",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:            "no lifetime, but the upstream allows it",
			cacheControl:    "stale-if-error=100",
			afterSeconds:    5,
			request:         "GET /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-5; detail=stale-if-error",
		},
		{
			// For a minute (hitForPassTime), requests for such a response are forwarded. Later, the cache fetches it.
			name:            "no lifetime, but the upstream allows it for more than a minute",
			cacheControl:    "stale-if-error=100",
			afterSeconds:    70,
			request:         "GET /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-70; detail=stale-if-error",
		},
		{
			name:         "stale for more than an hour",
			cacheControl: "max-age=2",
			afterSeconds: 3605,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:         "the upstream allows less",
			cacheControl: "max-age=2, stale-if-error=2",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:            "the upstream allows more",
			cacheControl:    "max-age=2, stale-if-error=7200",
			afterSeconds:    5000,
			request:         "GET /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-4998; detail=stale-if-error",
		},
		{
			name:         "must-revalidate",
			cacheControl: "max-age=2, must-revalidate",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:         "proxy-revalidate",
			cacheControl: "max-age=2, proxy-revalidate",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			// s-maxage implies proxy-revalidate (RFC 9111, section 5.2.2.10).
			name:         "s-maxage",
			cacheControl: "s-maxage=2",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			name:         "no-cache",
			cacheControl: "no-cache",
			afterSeconds: 5,
			request:      "GET /",
			want:         cache.Miss,
		},
		{
			// Requests with credentials get only public responses.
			name:         "a user",
			cacheControl: "max-age=2",
			afterSeconds: 5,
			request:      "GET /\nAuthorization: a",
			want:         cache.Miss,
		},
		{
			// The client does not wait for the upstream, so the failure happens in the background.
			name:            "stale-while-revalidate",
			cacheControl:    "max-age=2, stale-while-revalidate=10",
			afterSeconds:    5,
			request:         "GET /",
			want:            cache.Stale,
			wantCacheStatus: "gateway; hit; ttl=-3; detail=revalidating",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(respondOK("Cache-Control: " + test.cacheControl))
				defer proxy.cache.Close()
				send(t, proxy, "GET /")

				time.Sleep(time.Duration(test.afterSeconds) * time.Second)
				client := send(t, proxy, test.request, upstreamSends(cmp.Or(test.failure, closedConnection)))

				wantErr := test.want == cache.Miss
				if client.outcome != test.want || (client.err != nil) != wantErr {
					t.Errorf("got a %s and the error %v, want a %s", client.outcome, client.err, test.want)
				}
				if got := client.header("Cache-Status"); got != test.wantCacheStatus {
					t.Errorf("got Cache-Status: %s, want %s", got, test.wantCacheStatus)
				}
			})
		})
	}
}

func TestOnlyIfCachedNeverReachesTheUpstream(t *testing.T) {
	t.Parallel()
	upstream := &script{}
	proxy := newGateway(1*MiB, upstream.forward)
	defer proxy.cache.Close()

	err := send(t, proxy, "GET /", "Cache-Control: only-if-cached").err

	if err != cache.ErrNotStored || len(upstream.requests) > 0 { //nolint:errorlint // it is not wrapped
		t.Errorf("got %v after %d requests to the upstream, want %v", err, len(upstream.requests), cache.ErrNotStored)
	}
}

// An unsafe request that succeeds has probably changed the resource (RFC 9111, section 4.4).
func TestUnsafeMethodsRemoveResponses(t *testing.T) {
	t.Parallel()
	tests := []struct {
		request  string
		response string
		wantNext cache.Outcome
	}{
		{"POST /", "200 OK", cache.Miss},
		{"PUT /", "303 See Other", cache.Miss},
		{"DELETE /", "204 No Content", cache.Miss},
		{"M-SEARCH /", "200 OK", cache.Miss}, // an unknown method counts as unsafe

		{"POST /", "500 Error", cache.Hit},
		{"DELETE /", "403 Forbidden", cache.Hit},
		{"POST /", closedConnection, cache.Hit},
		{"POST /other", "200 OK", cache.Hit},
		{"OPTIONS /", "200 OK", cache.Hit},
	}

	for _, test := range tests {
		t.Run(testutil.CaseName(test.request, test.response), func(t *testing.T) {
			upstream := &script{responses: []string{"200 OK\nCache-Control: max-age=60", test.response}}
			proxy := newGateway(1*MiB, upstream.forward)
			defer proxy.cache.Close()
			send(t, proxy, "GET /")

			send(t, proxy, test.request)

			if got := send(t, proxy, "GET /").outcome; got != test.wantNext {
				t.Errorf("the next GET is a %s, want a %s", got, test.wantNext)
			}
		})
	}
}
