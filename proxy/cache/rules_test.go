package cache_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// script is an upstream that sends the given responses, one after the other. A response is a status line without
// HTTP/1.1, then header lines. An empty one is a closed connection.
type script struct {
	mu        sync.Mutex
	responses []string
	requests  []*fasthttp.Request
}

func (s *script) forward(r *fasthttp.Request, resp *fasthttp.Response) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	received := &fasthttp.Request{}
	r.CopyTo(received)
	s.requests = append(s.requests, received)
	next := "200 OK"
	if len(s.responses) > 0 {
		next, s.responses = s.responses[0], s.responses[1:]
	}
	if next == "" {
		return errors.New("connection reset")
	}
	body := "body of the upstream"
	if strings.HasPrefix(next, "304") || strings.HasPrefix(next, "204") {
		body = ""
	}
	if !strings.Contains(next, "Content-Length") {
		next += "\nContent-Length: " + strconv.Itoa(len(body))
	}
	text := "HTTP/1.1 " + strings.ReplaceAll(next, "\n", "\r\n") + "\r\n\r\n" + body
	return resp.Read(bufio.NewReader(strings.NewReader(text)))
}

// send sends a request. It is written like a response: a method and path, then header lines.
func send(t *testing.T, g *gateway, text string) (cache.Outcome, *fasthttp.Response, error) {
	t.Helper()
	var r fasthttp.Request
	line, headers, _ := strings.Cut(text, "\n")
	if !strings.Contains(line, " ") {
		line += " /"
	}
	if headers != "" {
		headers = strings.ReplaceAll(headers, "\n", "\r\n") + "\r\n"
	}
	if err := r.Read(bufio.NewReader(strings.NewReader(line + " HTTP/1.1\r\nHost: shop.example\r\n" + headers + "\r\n"))); err != nil {
		t.Fatal(err)
	}
	resp := &fasthttp.Response{}
	result, err := g.respond(context.Background(), &r, resp)
	return result.Outcome, resp, err
}

// date returns the HTTP date that is the given number of seconds after the start of a test.
func date(seconds int) string {
	return time.Date(2000, 1, 1, 0, 0, seconds, 0, time.UTC).Format(http.TimeFormat)
}

// Each case sends a request, waits, and checks the outcome of a second request.
func TestWhichResponsesAreReused(t *testing.T) {
	t.Parallel()
	const minute = 60
	ok := func(lines ...string) string { return "200 OK\n" + strings.Join(lines, "\n") }
	for _, test := range []struct {
		name     string
		first    string // request
		response string
		after    int // seconds
		second   string
		want     cache.Outcome
	}{
		{"a lifetime", "GET", ok("Cache-Control: max-age=60"), 59, "GET", cache.Hit},
		{"a lifetime that has passed", "GET", ok("Cache-Control: max-age=60"), 60, "GET", cache.Miss},
		{"no lifetime", "GET", ok("Last-Modified: " + date(-10000)), 0, "GET", cache.Miss},
		{"a lifetime of 0", "GET", ok("Cache-Control: max-age=0"), 0, "GET", cache.Miss},
		{"a lifetime for shared caches", "GET", ok("Cache-Control: s-maxage=60, max-age=1"), 30, "GET", cache.Hit},
		{"a shorter lifetime for shared caches", "GET", ok("Cache-Control: max-age=3600, s-maxage=1"), 30, "GET", cache.Miss},
		{"a lifetime that no number can hold", "GET", ok("Cache-Control: max-age=99999999999999999999"), 10 * minute, "GET", cache.Hit},
		{"the response is already old", "GET", ok("Cache-Control: max-age=60", "Age: 50"), 5, "GET", cache.Hit},
		{"the response is already too old", "GET", ok("Cache-Control: max-age=60", "Age: 50"), 15, "GET", cache.Miss},
		{"an old Date", "GET", ok("Cache-Control: max-age=60", "Date: "+date(-50)), 15, "GET", cache.Miss},
		{"an invalid Age", "GET", ok("Cache-Control: max-age=60", "Age: 50x"), 15, "GET", cache.Hit},
		{"several ages: the first counts", "GET", ok("Cache-Control: max-age=60", "Age: 50, 0"), 15, "GET", cache.Miss},

		{"upper case", "GET", ok("Cache-Control: MAX-AGE=60"), 0, "GET", cache.Hit},
		{"a quoted number", "GET", ok(`Cache-Control: max-age="60"`), 0, "GET", cache.Hit},
		{"a number in single quotes", "GET", ok("Cache-Control: max-age='60'"), 0, "GET", cache.Miss},
		{"a negative number", "GET", ok("Cache-Control: max-age=-60"), 0, "GET", cache.Miss},
		{"a fraction", "GET", ok("Cache-Control: max-age=60.5"), 0, "GET", cache.Miss},
		{"a space before =", "GET", ok("Cache-Control: max-age =60"), 0, "GET", cache.Miss},
		{"a space after =", "GET", ok("Cache-Control: max-age= 60"), 0, "GET", cache.Miss},
		{"two lines", "GET", ok("Cache-Control: foo", "Cache-Control: max-age=60"), 0, "GET", cache.Hit},
		{"a directive in the text of another one", "GET", ok(`Cache-Control: ext="no-store, \", private", max-age=60`), 0, "GET", cache.Hit},
		{"two lifetimes: the shorter one counts", "GET", ok("Cache-Control: max-age=60, max-age=1"), 5, "GET", cache.Miss},

		{"Expires", "GET", ok("Expires: " + date(60)), 30, "GET", cache.Hit},
		{"Expires has passed", "GET", ok("Expires: " + date(60)), 61, "GET", cache.Miss},
		{"Expires counts from Date", "GET", ok("Date: "+date(-100), "Expires: "+date(10)), 30, "GET", cache.Miss},
		{"Expires: 0", "GET", ok("Expires: 0"), 0, "GET", cache.Miss},
		{"two Expires", "GET", ok("Expires: "+date(60), "Expires: "+date(90)), 0, "GET", cache.Miss},
		{"the format of RFC 850", "GET", ok("Expires: Saturday, 01-Jan-00 01:00:00 GMT"), 0, "GET", cache.Hit},
		{"the format of C", "GET", ok("Expires: Sat Jan  1 01:00:00 2000"), 0, "GET", cache.Hit},
		{"another time zone", "GET", ok("Expires: Sat, 01 Jan 2000 01:00:00 CET"), 0, "GET", cache.Miss},
		{"max-age wins over Expires", "GET", ok("Cache-Control: max-age=60", "Expires: 0"), 0, "GET", cache.Hit},

		{"no-store", "GET", ok("Cache-Control: no-store, max-age=60"), 0, "GET", cache.Miss},
		{"private", "GET", ok("Cache-Control: private, max-age=60"), 0, "GET", cache.Miss},
		{"no-cache", "GET", ok("Cache-Control: no-cache, max-age=60"), 0, "GET", cache.Miss},
		{"must-understand, with a known status", "GET", ok("Cache-Control: must-understand, no-store, max-age=60"), 0, "GET", cache.Hit},
		{"must-understand, with an unknown status", "GET", "299 Own\nCache-Control: must-understand, max-age=60", 0, "GET", cache.Miss},
		{"Set-Cookie", "GET", ok("Cache-Control: max-age=60", "Set-Cookie: a=b"), 0, "GET", cache.Miss},
		{"an event stream", "GET", ok("Cache-Control: max-age=60", "Content-Type: text/event-stream"), 0, "GET", cache.Miss},

		{"CDN-Cache-Control wins", "GET", ok("CDN-Cache-Control: max-age=60", "Cache-Control: no-store"), 0, "GET", cache.Hit},
		{"CDN-Cache-Control forbids", "GET", ok("CDN-Cache-Control: no-store", "Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"an invalid CDN-Cache-Control is ignored", "GET", ok("CDN-Cache-Control: max-age=", "Cache-Control: max-age=60"), 0, "GET", cache.Hit},
		{"CDN-Cache-Control with text as a number", "GET", ok(`CDN-Cache-Control: max-age="60"`, "Cache-Control: no-store"), 0, "GET", cache.Miss},
		{"CDN-Cache-Control without a lifetime", "GET", ok("CDN-Cache-Control: foo", "Expires: "+date(60)), 0, "GET", cache.Miss},

		{"404", "GET", "404 Not Found\nCache-Control: max-age=60", 0, "GET", cache.Hit},
		{"404 without a lifetime", "GET", "404 Not Found", 0, "GET", cache.Miss},
		{"503 with a lifetime", "GET", "503 Unavailable\nCache-Control: max-age=60", 0, "GET", cache.Hit},
		{"an unknown status", "GET", "599 Own\nCache-Control: max-age=60", 0, "GET", cache.Hit},
		{"a client has sent too many requests", "GET", "429 Too Many Requests\nCache-Control: max-age=60", 0, "GET", cache.Miss},
		{"a client accepts only unknown formats", "GET\nAccept: a/b", "406 Not Acceptable\nCache-Control: max-age=60", 0, "GET", cache.Miss},
		{"a client has sent too large headers", "GET", "431 Too Large\nCache-Control: max-age=60", 0, "GET", cache.Miss},
		{"206", "GET", "206 Partial\nCache-Control: max-age=60", 0, "GET", cache.Miss},

		{"another query", "GET /?a=1", ok("Cache-Control: max-age=60"), 0, "GET /?a=2", cache.Miss},
		{"another path", "GET /a", ok("Cache-Control: max-age=60"), 0, "GET /b", cache.Miss},
		{"HEAD after GET", "GET", ok("Cache-Control: max-age=60"), 0, "HEAD", cache.Hit},
		{"GET after HEAD", "HEAD", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"POST after GET", "GET", ok("Cache-Control: max-age=60"), 0, "POST", cache.Bypass},
		{"a range after GET", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nRange: bytes=0-3", cache.Hit},
		{"the client wants no old response", "GET", ok("Cache-Control: max-age=60"), 30, "GET\nCache-Control: no-cache, max-age=0", cache.Hit},
		{"the client forbids to store its response", "GET\nCache-Control: no-store", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a header that replaces the path", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nX-Original-URL: /admin", cache.Miss},
		{"a header that has replaced the path", "GET\nX-Rewrite-URL: /admin", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a header that has replaced the path, with another spelling", "GET\nX_HTTP_METHOD_OVERRIDE: DELETE", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a header that has replaced the host, behind an empty one", "GET\nX-Host:\nX-Host: evil.example", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"Vary, and another spelling of the header", "GET\nAccept_Language: de", ok("Cache-Control: max-age=60", "Vary: Accept-Language"), 0, "GET", cache.Miss},
		{"a client that closes its connection", "GET\nConnection: close", ok("Cache-Control: max-age=60"), 0, "GET\nConnection: keep-alive, Upgrade\nUpgrade: h2c", cache.Hit},
		{"a WebSocket", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nConnection: Upgrade\nUpgrade: WebSocket", cache.Bypass},

		{"Vary, and the same value", "GET\nA: 1", ok("Cache-Control: max-age=60", "Vary: A"), 0, "GET\nA: 1", cache.Hit},
		{"Vary, and another value", "GET\nA: 1", ok("Cache-Control: max-age=60", "Vary: A"), 0, "GET\nA: 2", cache.Miss},
		{"Vary, and no value", "GET\nA: 1", ok("Cache-Control: max-age=60", "Vary: A"), 0, "GET", cache.Miss},
		{"Vary, and no value before", "GET", ok("Cache-Control: max-age=60", "Vary: A"), 0, "GET\nA: 1", cache.Miss},
		{"Vary, and other spaces and lines", "GET\nA: 1,  2\nA: 3", ok("Cache-Control: max-age=60", "Vary: A"), 0, "GET\nA: 1,2 ,3", cache.Hit},
		{"Vary in two lines", "GET\nA: 1\nB: 1", ok("Cache-Control: max-age=60", "Vary: A", "Vary: b"), 0, "GET\nA: 1\nB: 2", cache.Miss},
		{"Vary: *", "GET", ok("Cache-Control: max-age=60", "Vary: A, *"), 0, "GET", cache.Miss},
		{"the same encodings", "GET\nAccept-Encoding: gzip, deflate, br", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"), 0, "GET\nAccept-Encoding: br;q=1.0, gzip; q=0.8, deflate", cache.Hit},
		{"an encoding in a parameter, which nginx accepts", "GET\nAccept-Encoding: identity; gzip", ok("Cache-Control: max-age=60", "Content-Encoding: gzip"), 0, "GET\nAccept-Encoding: identity", cache.Miss},
		{"nginx does not compress for proxies", "GET\nAccept-Encoding: gzip\nVia: 1.1 a", ok("Cache-Control: max-age=60"), 0, "GET\nAccept-Encoding: gzip", cache.Miss},
		{"another proxy", "GET\nVia: 1.1 a", ok("Cache-Control: max-age=60"), 0, "GET\nVia: 1.1 b", cache.Hit},
		{"a tab after an encoding", "GET\nAccept-Encoding: gzip\t, br", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"), 0, "GET\nAccept-Encoding: gzip, br", cache.Miss},
		{"an invalid weight", "GET\nAccept-Encoding: gzip;q=x", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"), 0, "GET\nAccept-Encoding: gzip", cache.Miss},
		{"an encoding in upper case, which many upstreams do not know", "GET\nAccept-Encoding: GZIP", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"), 0, "GET\nAccept-Encoding: gzip", cache.Miss},
		{"an upstream that repeats the origin *", "GET\nOrigin: *", ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"), 0, "GET\nOrigin: https://shop.example", cache.Miss},
		{"an encoding is forbidden", "GET\nAccept-Encoding: gzip, br", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"), 0, "GET\nAccept-Encoding: gzip, br;q=0", cache.Miss},
		{"a compressed body without Vary, as nginx sends it", "GET\nAccept-Encoding: gzip", ok("Cache-Control: max-age=60", "Content-Encoding: gzip"), 0, "GET", cache.Miss},
		{"an uncompressed body without Vary, for a client that accepts no compression", "GET\nAccept-Encoding: identity", ok("Cache-Control: max-age=60"), 0, "GET\nAccept-Encoding: gzip", cache.Miss},
		{"a body that the upstream does not compress", "GET\nAccept-Encoding: br, gzip", ok("Cache-Control: max-age=60"), 0, "GET", cache.Hit},
		{"languages in upper case", "GET\nAccept-Language: en-US", ok("Cache-Control: max-age=60", "Vary: Accept-Language"), 0, "GET\nAccept-Language: EN-us", cache.Hit},
		{"the same the other way round", "GET\nAccept-Language: EN-us, ZH-hANS;q=0.5", ok("Cache-Control: max-age=60", "Vary: Accept-Language"), 0, "GET\nAccept-Language: en-US, zh-Hans;q=0.5", cache.Hit},
		{"an upstream that ignores the weight of an encoding", "GET\nAccept-Encoding: gzip;q=0", ok("Cache-Control: max-age=60", "Vary: Accept-Encoding", "Content-Encoding: gzip"), 0, "GET", cache.Miss},
		{"no origin, and then one that needs permission", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nOrigin: http://a", cache.Miss},
		{"every origin is allowed", "GET\nOrigin: http://a", ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"), 0, "GET\nOrigin: http://b", cache.Hit},
		{"an origin without Vary", "GET\nOrigin: http://a", ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: http://a"), 0, "GET\nOrigin: http://b", cache.Miss},

		{"a user before", "GET\nAuthorization: a", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a user afterwards", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nAuthorization: a", cache.Miss},
		{"a cookie afterwards", "GET", ok("Cache-Control: max-age=60"), 0, "GET\nCookie: a=b", cache.Miss},
		{"a cookie before, behind an empty one", "GET\nCookie:\nCookie: a=b", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"an API key before, with another spelling", "GET\nX_API_KEY: a", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"an unusual name for credentials before", "GET\nPrivate-Token: a", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a browser", "GET\nSec-Fetch-User: ?1\nUser-Agent: a", ok("Cache-Control: max-age=60"), 0, "GET", cache.Hit},
		{"a user, and a public response", "GET\nAuthorization: a", ok("Cache-Control: public, max-age=60"), 0, "GET\nAuthorization: b", cache.Hit},
		{"a cookie that fasthttp cannot parse", "GET\nCookie: a={\"b\":1}", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"a certificate", "GET\nSsl-Client-Subject-Dn: CN=a", ok("Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"private fields for the gateway", "GET", ok(`CDN-Cache-Control: max-age=60, private="X-Account"`), 0, "GET", cache.Miss},
		{"a space of Unicode", "GET\nOrigin: a\u00a0", ok("Cache-Control: max-age=60"), 0, "GET\nOrigin: a", cache.Miss},
		{"cookies in two lines", "GET\nCookie: a=b\nCookie: c", ok("Cache-Control: s-maxage=60", "Vary: Cookie"), 0, "GET\nCookie: a=b,c", cache.Miss},
		{"a user, and proxy-revalidate", "GET\nAuthorization: a", ok("Cache-Control: max-age=60, proxy-revalidate"), 0, "GET", cache.Miss},
		{"a user, and a lifetime for the gateway", "GET\nAuthorization: a", ok("CDN-Cache-Control: max-age=60"), 0, "GET", cache.Miss},
		{"the same with public", "GET\nAuthorization: a", ok("CDN-Cache-Control: max-age=60", "Cache-Control: public"), 0, "GET", cache.Hit},
		{"a user's page that looks like a file", "GET /account/x.css\nCookie: a=b", ok("Cache-Control: max-age=60"), 0, "GET /account/x.css", cache.Miss},
		{"a user, and s-maxage", "GET\nCookie: a=b", ok("Cache-Control: s-maxage=60"), 0, "GET", cache.Hit},
		{"a user, and must-revalidate", "GET\nX-API-Key: a", ok("Cache-Control: max-age=60, must-revalidate"), 0, "GET", cache.Miss},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{test.response}}
				g := newGateway(1<<20, upstream.forward)
				defer g.cache.Close()
				if _, _, err := send(t, g, test.first); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Duration(test.after) * time.Second)
				if got, _, err := send(t, g, test.second); got != test.want || err != nil {
					t.Errorf("the second response is a %s (error %v), want a %s", got, err, test.want)
				}
				if sent, isHit := len(upstream.requests), test.want == cache.Hit; (sent == 1) != isHit {
					t.Errorf("the upstream got %d requests", sent)
				}
			})
		})
	}
}

// A resource can change twice in a second. Then both versions have the same Last-Modified, and with nginx even the same
// ETag.
func TestRecentResponsesAreNotRevalidated(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		modified int // seconds before Date
		want     bool
	}{
		{0, false}, {1, true},
	} {
		t.Run(fmt.Sprint(test.modified, "s before Date"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{"200 OK\nETag: \"a\"\nLast-Modified: " + date(-test.modified) + "\nDate: " + date(0)}}
				g := newGateway(1<<20, upstream.forward)
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				_, _, _ = send(t, g, "GET")
				h := &upstream.requests[1].Header
				if got := len(h.Peek("If-None-Match"))+len(h.Peek("If-Modified-Since")) > 0; got != test.want {
					t.Errorf("changed %d seconds before: the cache asks whether the response has changed: %t", test.modified, got)
				}
			})
		})
	}
}

// Many servers add the same Cache-Control to every response, including errors that a client can provoke with an unusual
// header.
func TestErrorDoesNotReplaceResponse(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		status string
		want   int // what the next client gets
	}{
		{"500 Internal Server Error", 200}, {"400 Bad Request", 200}, {"404 Not Found", 404},
	} {
		t.Run(test.status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{"200 OK\nCache-Control: max-age=1", test.status + "\nCache-Control: max-age=60"}}
				g := newGateway(1<<20, upstream.forward)
				g.policy.StaleIfError = time.Hour
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				time.Sleep(10 * time.Second)
				_, _, _ = send(t, g, "GET")
				if _, resp, err := send(t, g, "GET"); err != nil || resp.StatusCode() != test.want {
					t.Errorf("after %s: got %d (error %v), want %d", test.status, resp.StatusCode(), err, test.want)
				}
			})
		})
	}
}

// A client that provokes an error must not cause stale responses for others. They get one only if errors are slow.
func TestQuickErrorsAffectNobodyElse(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		took time.Duration
		want cache.Outcome
	}{
		{time.Millisecond, cache.Miss}, {10 * time.Second, cache.Stale},
	} {
		t.Run(test.took.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					if len(r.Header.Peek("X-Bad")) > 0 {
						time.Sleep(test.took)
						resp.SetStatusCode(500)
						return nil
					}
					resp.Header.Set("Cache-Control", "stale-if-error=3600")
					return nil
				})
				g.policy.StaleIfError = time.Hour
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				for _, after := range []time.Duration{0, 2 * time.Minute} { // at first, requests are not collapsed
					time.Sleep(after)
					_, _, _ = send(t, g, "GET\nX-Bad: 1")
					if outcome, _, _ := send(t, g, "GET"); outcome != test.want {
						t.Errorf("%s later, after an error that took %s: got a %s, want a %s", after, test.took, outcome, test.want)
					}
					synctest.Wait()
				}
			})
		})
	}
}

// Clients can invent any number of values for a header that Vary lists.
func TestVariantsAreLimited(t *testing.T) {
	t.Parallel()
	g := newGateway(1<<20, (&script{responses: slices.Repeat([]string{"200 OK\nCache-Control: max-age=60\nVary: A"}, 20)}).forward)
	defer g.cache.Close()
	for i := range 20 {
		_, _, _ = send(t, g, fmt.Sprintf("GET\nA: %d", i))
	}
	stored := 0
	for i := range 20 {
		if outcome, _, _ := send(t, g, fmt.Sprintf("GET\nCache-Control: only-if-cached\nA: %d", i)); outcome == cache.Hit {
			stored++
		}
	}
	if stored != 16 {
		t.Errorf("%d variants are stored, want 16", stored)
	}
}

// A user who has a private response gets a 304, as without a cache.
func TestConditionsOfUsersAreForwarded(t *testing.T) {
	t.Parallel()
	upstream := &script{responses: []string{"304 Not Modified"}}
	g := newGateway(1<<20, upstream.forward)
	defer g.cache.Close()
	_, resp, err := send(t, g, "GET\nCookie: a=b\nIf-None-Match: \"a\"")
	if err != nil || resp.StatusCode() != 304 || string(upstream.requests[0].Header.Peek("If-None-Match")) != `"a"` {
		t.Errorf("got status %d (error %v)", resp.StatusCode(), err)
	}
}

// The gateway tells the upstream who the client is. The request does not have this value, so it cannot select a
// variant.
func TestVaryOnHeadersOfTheGateway(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		vary string
		want cache.Outcome
	}{
		{"X-Real-Ip", cache.Miss},
		{"X-Request-Id", cache.Miss},
		{"X-Forwarded-Proto", cache.Hit}, // it is part of the URL
	} {
		t.Run(test.vary, func(t *testing.T) {
			g := newGateway(1<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
				resp.Header.Set("Cache-Control", "public, max-age=60")
				resp.Header.Set("Vary", test.vary)
				return nil
			})
			_, _, _ = send(t, g, "GET\nAuthorization: a")
			if outcome, _, _ := send(t, g, "GET\nAuthorization: b"); outcome != test.want {
				t.Errorf("Vary: %s: another user got a %s, want a %s", test.vary, outcome, test.want)
			}
			g.cache.Close()
		})
	}
}

// The least recently used variant is evicted, not the oldest.
func TestPopularVariantStays(t *testing.T) {
	t.Parallel()
	g := newGateway(1<<20, (&script{responses: slices.Repeat([]string{"200 OK\nCache-Control: max-age=60\nVary: A"}, 50)}).forward)
	defer g.cache.Close()
	for i := range 40 {
		if outcome, _, _ := send(t, g, "GET\nA: popular"); i > 0 && outcome != cache.Hit {
			t.Fatalf("after %d other variants, the popular one is a %s, want a hit", i, outcome)
		}
		_, _, _ = send(t, g, fmt.Sprintf("GET\nA: %d", i))
	}
}

func TestVaryOfTheRoute(t *testing.T) {
	t.Parallel()
	g := newGateway(1<<20, (&script{responses: []string{"200 OK\nCache-Control: max-age=60", "200 OK\nCache-Control: max-age=60"}}).forward)
	g.policy.Vary = []string{"x-tenant"}
	defer g.cache.Close()
	for i, want := range []cache.Outcome{cache.Miss, cache.Miss, cache.Hit, cache.Hit} {
		if outcome, _, _ := send(t, g, fmt.Sprint("GET\nX-Tenant: ", i%2)); outcome != want {
			t.Errorf("request %d is a %s, want a %s", i, outcome, want)
		}
	}
}
