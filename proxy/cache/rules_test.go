package cache_test

import (
	"bufio"
	"cmp"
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
		next = s.responses[0]
		s.responses = s.responses[1:]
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

	raw := line + " HTTP/1.1\r\nHost: shop.example\r\n" + headers + "\r\n"
	if err := r.Read(bufio.NewReader(strings.NewReader(raw))); err != nil {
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
		first    string // the first request; the default is "GET"
		response string
		after    int    // seconds until the second request
		second   string // the default is "GET"
		want     cache.Outcome
	}{
		{
			name:     "a lifetime",
			response: ok("Cache-Control: max-age=60"),
			after:    59,
			want:     cache.Hit,
		},
		{
			name:     "a lifetime that has passed",
			response: ok("Cache-Control: max-age=60"),
			after:    60,
			want:     cache.Miss,
		},
		{
			name:     "no lifetime",
			response: ok("Last-Modified: " + date(-10000)),
			want:     cache.Miss,
		},
		{
			name:     "a lifetime of 0",
			response: ok("Cache-Control: max-age=0"),
			want:     cache.Miss,
		},
		{
			name:     "a lifetime for shared caches",
			response: ok("Cache-Control: s-maxage=60, max-age=1"),
			after:    30,
			want:     cache.Hit,
		},
		{
			name:     "a shorter lifetime for shared caches",
			response: ok("Cache-Control: max-age=3600, s-maxage=1"),
			after:    30,
			want:     cache.Miss,
		},
		{
			name:     "a lifetime that no number can hold",
			response: ok("Cache-Control: max-age=99999999999999999999"),
			after:    10 * minute,
			want:     cache.Hit,
		},
		{
			name:     "the response is already old",
			response: ok("Cache-Control: max-age=60", "Age: 50"),
			after:    5,
			want:     cache.Hit,
		},
		{
			name:     "the response is already too old",
			response: ok("Cache-Control: max-age=60", "Age: 50"),
			after:    15,
			want:     cache.Miss,
		},
		{
			name:     "an old Date",
			response: ok("Cache-Control: max-age=60", "Date: "+date(-50)),
			after:    15,
			want:     cache.Miss,
		},
		{
			name:     "an invalid Age",
			response: ok("Cache-Control: max-age=60", "Age: 50x"),
			after:    15,
			want:     cache.Hit,
		},
		{
			name:     "several ages: the first counts",
			response: ok("Cache-Control: max-age=60", "Age: 50, 0"),
			after:    15,
			want:     cache.Miss,
		},

		{
			name:     "upper case",
			response: ok("Cache-Control: MAX-AGE=60"),
			want:     cache.Hit,
		},
		{
			name:     "a quoted number",
			response: ok(`Cache-Control: max-age="60"`),
			want:     cache.Hit,
		},
		{
			name:     "a number in single quotes",
			response: ok("Cache-Control: max-age='60'"),
			want:     cache.Miss,
		},
		{
			name:     "a negative number",
			response: ok("Cache-Control: max-age=-60"),
			want:     cache.Miss,
		},
		{
			name:     "a fraction",
			response: ok("Cache-Control: max-age=60.5"),
			want:     cache.Miss,
		},
		{
			name:     "a space before =",
			response: ok("Cache-Control: max-age =60"),
			want:     cache.Miss,
		},
		{
			name:     "a space after =",
			response: ok("Cache-Control: max-age= 60"),
			want:     cache.Miss,
		},
		{
			name:     "two lines",
			response: ok("Cache-Control: foo", "Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "a directive in the text of another one",
			response: ok(`Cache-Control: ext="no-store, \", private", max-age=60`),
			want:     cache.Hit,
		},
		{
			name:     "two lifetimes: the shorter one counts",
			response: ok("Cache-Control: max-age=60, max-age=1"),
			after:    5,
			want:     cache.Miss,
		},

		{
			name:     "Expires",
			response: ok("Expires: " + date(60)),
			after:    30,
			want:     cache.Hit,
		},
		{
			name:     "Expires has passed",
			response: ok("Expires: " + date(60)),
			after:    61,
			want:     cache.Miss,
		},
		{
			name:     "Expires counts from Date",
			response: ok("Date: "+date(-100), "Expires: "+date(10)),
			after:    30,
			want:     cache.Miss,
		},
		{
			name:     "Expires: 0",
			response: ok("Expires: 0"),
			want:     cache.Miss,
		},
		{
			name:     "two Expires",
			response: ok("Expires: "+date(60), "Expires: "+date(90)),
			want:     cache.Miss,
		},
		{
			name:     "the format of RFC 850",
			response: ok("Expires: Saturday, 01-Jan-00 01:00:00 GMT"),
			want:     cache.Hit,
		},
		{
			name:     "the format of C",
			response: ok("Expires: Sat Jan  1 01:00:00 2000"),
			want:     cache.Hit,
		},
		{
			name:     "another time zone",
			response: ok("Expires: Sat, 01 Jan 2000 01:00:00 CET"),
			want:     cache.Miss,
		},
		{
			name:     "max-age wins over Expires",
			response: ok("Cache-Control: max-age=60", "Expires: 0"),
			want:     cache.Hit,
		},

		{
			name:     "no-store",
			response: ok("Cache-Control: no-store, max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "private",
			response: ok("Cache-Control: private, max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "no-cache",
			response: ok("Cache-Control: no-cache, max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "must-understand, with a known status",
			response: ok("Cache-Control: must-understand, no-store, max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "must-understand, with an unknown status",
			response: "299 Own\nCache-Control: must-understand, max-age=60",
			want:     cache.Miss,
		},
		{
			name:     "Set-Cookie",
			response: ok("Cache-Control: max-age=60", "Set-Cookie: a=b"),
			want:     cache.Miss,
		},
		{
			name:     "an event stream",
			response: ok("Cache-Control: max-age=60", "Content-Type: text/event-stream"),
			want:     cache.Miss,
		},

		{
			name:     "CDN-Cache-Control wins",
			response: ok("CDN-Cache-Control: max-age=60", "Cache-Control: no-store"),
			want:     cache.Hit,
		},
		{
			name:     "CDN-Cache-Control forbids",
			response: ok("CDN-Cache-Control: no-store", "Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "an invalid CDN-Cache-Control is ignored",
			response: ok("CDN-Cache-Control: max-age=", "Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "CDN-Cache-Control with text as a number",
			response: ok(`CDN-Cache-Control: max-age="60"`, "Cache-Control: no-store"),
			want:     cache.Miss,
		},
		{
			name:     "CDN-Cache-Control without a lifetime",
			response: ok("CDN-Cache-Control: foo", "Expires: "+date(60)),
			want:     cache.Miss,
		},

		{
			name:     "404",
			response: "404 Not Found\nCache-Control: max-age=60",
			want:     cache.Hit,
		},
		{
			name:     "404 without a lifetime",
			response: "404 Not Found",
			want:     cache.Miss,
		},
		{
			name:     "503 with a lifetime",
			response: "503 Unavailable\nCache-Control: max-age=60",
			want:     cache.Hit,
		},
		{
			name:     "an unknown status",
			response: "599 Own\nCache-Control: max-age=60",
			want:     cache.Hit,
		},
		{
			name:     "a client has sent too many requests",
			response: "429 Too Many Requests\nCache-Control: max-age=60",
			want:     cache.Miss,
		},
		{
			name:     "a client accepts only unknown formats",
			first:    "GET\nAccept: a/b",
			response: "406 Not Acceptable\nCache-Control: max-age=60",
			want:     cache.Miss,
		},
		{
			name:     "a client has sent too large headers",
			response: "431 Too Large\nCache-Control: max-age=60",
			want:     cache.Miss,
		},
		{
			name:     "206",
			response: "206 Partial\nCache-Control: max-age=60",
			want:     cache.Miss,
		},

		{
			name:     "another query",
			first:    "GET /?a=1",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET /?a=2",
			want:     cache.Miss,
		},
		{
			name:     "another path",
			first:    "GET /a",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET /b",
			want:     cache.Miss,
		},
		{
			name:     "HEAD after GET",
			response: ok("Cache-Control: max-age=60"),
			second:   "HEAD",
			want:     cache.Hit,
		},
		{
			name:     "GET after HEAD",
			first:    "HEAD",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "POST after GET",
			response: ok("Cache-Control: max-age=60"),
			second:   "POST",
			want:     cache.Bypass,
		},
		{
			name:     "a range after GET",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nRange: bytes=0-3",
			want:     cache.Hit,
		},
		{
			name:     "the client wants no old response",
			response: ok("Cache-Control: max-age=60"),
			after:    30,
			second:   "GET\nCache-Control: no-cache, max-age=0",
			want:     cache.Hit,
		},
		{
			name:     "the client forbids to store its response",
			first:    "GET\nCache-Control: no-store",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a header that replaces the path",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nX-Original-URL: /admin",
			want:     cache.Miss,
		},
		{
			name:     "a header that has replaced the path",
			first:    "GET\nX-Rewrite-URL: /admin",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a header that has replaced the path, with another spelling",
			first:    "GET\nX_HTTP_METHOD_OVERRIDE: DELETE",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a header that has replaced the host, behind an empty one",
			first:    "GET\nX-Host:\nX-Host: evil.example",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "Vary, and another spelling of the header",
			first:    "GET\nAccept_Language: de",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Language"),
			want:     cache.Miss,
		},
		{
			name:     "a client that closes its connection",
			first:    "GET\nConnection: close",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nConnection: keep-alive, Upgrade\nUpgrade: h2c",
			want:     cache.Hit,
		},
		{
			name:     "a WebSocket",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nConnection: Upgrade\nUpgrade: WebSocket",
			want:     cache.Bypass,
		},

		{
			name:     "Vary, and the same value",
			first:    "GET\nA: 1",
			response: ok("Cache-Control: max-age=60", "Vary: A"),
			second:   "GET\nA: 1",
			want:     cache.Hit,
		},
		{
			name:     "Vary, and another value",
			first:    "GET\nA: 1",
			response: ok("Cache-Control: max-age=60", "Vary: A"),
			second:   "GET\nA: 2",
			want:     cache.Miss,
		},
		{
			name:     "Vary, and no value",
			first:    "GET\nA: 1",
			response: ok("Cache-Control: max-age=60", "Vary: A"),
			want:     cache.Miss,
		},
		{
			name:     "Vary, and no value before",
			response: ok("Cache-Control: max-age=60", "Vary: A"),
			second:   "GET\nA: 1",
			want:     cache.Miss,
		},
		{
			name:     "Vary, and other spaces and lines",
			first:    "GET\nA: 1,  2\nA: 3",
			response: ok("Cache-Control: max-age=60", "Vary: A"),
			second:   "GET\nA: 1,2 ,3",
			want:     cache.Hit,
		},
		{
			name:     "Vary in two lines",
			first:    "GET\nA: 1\nB: 1",
			response: ok("Cache-Control: max-age=60", "Vary: A", "Vary: b"),
			second:   "GET\nA: 1\nB: 2",
			want:     cache.Miss,
		},
		{
			name:     "Vary: *",
			response: ok("Cache-Control: max-age=60", "Vary: A, *"),
			want:     cache.Miss,
		},
		{
			name:     "the same encodings",
			first:    "GET\nAccept-Encoding: gzip, deflate, br",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			second:   "GET\nAccept-Encoding: br;q=1.0, gzip; q=0.8, deflate",
			want:     cache.Hit,
		},
		{
			name:     "an encoding in a parameter, which nginx accepts",
			first:    "GET\nAccept-Encoding: identity; gzip",
			response: ok("Cache-Control: max-age=60", "Content-Encoding: gzip"),
			second:   "GET\nAccept-Encoding: identity",
			want:     cache.Miss,
		},
		{
			name:     "nginx does not compress for proxies",
			first:    "GET\nAccept-Encoding: gzip\nVia: 1.1 a",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nAccept-Encoding: gzip",
			want:     cache.Miss,
		},
		{
			name:     "another proxy",
			first:    "GET\nVia: 1.1 a",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nVia: 1.1 b",
			want:     cache.Hit,
		},
		{
			name:     "a tab after an encoding",
			first:    "GET\nAccept-Encoding: gzip\t, br",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			second:   "GET\nAccept-Encoding: gzip, br",
			want:     cache.Miss,
		},
		{
			name:     "an invalid weight",
			first:    "GET\nAccept-Encoding: gzip;q=x",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			second:   "GET\nAccept-Encoding: gzip",
			want:     cache.Miss,
		},
		{
			name:     "an encoding in upper case, which many upstreams do not know",
			first:    "GET\nAccept-Encoding: GZIP",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			second:   "GET\nAccept-Encoding: gzip",
			want:     cache.Miss,
		},
		{
			name:     "an upstream that repeats the origin *",
			first:    "GET\nOrigin: *",
			response: ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"),
			second:   "GET\nOrigin: https://shop.example",
			want:     cache.Miss,
		},
		{
			name:     "an encoding is forbidden",
			first:    "GET\nAccept-Encoding: gzip, br",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			second:   "GET\nAccept-Encoding: gzip, br;q=0",
			want:     cache.Miss,
		},
		{
			name:     "a compressed body without Vary, as nginx sends it",
			first:    "GET\nAccept-Encoding: gzip",
			response: ok("Cache-Control: max-age=60", "Content-Encoding: gzip"),
			want:     cache.Miss,
		},
		{
			name:     "an uncompressed body without Vary, for a client that accepts no compression",
			first:    "GET\nAccept-Encoding: identity",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nAccept-Encoding: gzip",
			want:     cache.Miss,
		},
		{
			name:     "a body that the upstream does not compress",
			first:    "GET\nAccept-Encoding: br, gzip",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "languages in upper case",
			first:    "GET\nAccept-Language: en-US",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Language"),
			second:   "GET\nAccept-Language: EN-us",
			want:     cache.Hit,
		},
		{
			name:     "the same the other way round",
			first:    "GET\nAccept-Language: EN-us, ZH-hANS;q=0.5",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Language"),
			second:   "GET\nAccept-Language: en-US, zh-Hans;q=0.5",
			want:     cache.Hit,
		},
		{
			name:     "an upstream that ignores the weight of an encoding",
			first:    "GET\nAccept-Encoding: gzip;q=0",
			response: ok("Cache-Control: max-age=60", "Vary: Accept-Encoding", "Content-Encoding: gzip"),
			want:     cache.Miss,
		},
		{
			name:     "no origin, and then one that needs permission",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nOrigin: http://a",
			want:     cache.Miss,
		},
		{
			name:     "every origin is allowed",
			first:    "GET\nOrigin: http://a",
			response: ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"),
			second:   "GET\nOrigin: http://b",
			want:     cache.Hit,
		},
		{
			name:     "an origin without Vary",
			first:    "GET\nOrigin: http://a",
			response: ok("Cache-Control: max-age=60", "Access-Control-Allow-Origin: http://a"),
			second:   "GET\nOrigin: http://b",
			want:     cache.Miss,
		},

		{
			name:     "a user before",
			first:    "GET\nAuthorization: a",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a user afterwards",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nAuthorization: a",
			want:     cache.Miss,
		},
		{
			name:     "a cookie afterwards",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nCookie: a=b",
			want:     cache.Miss,
		},
		{
			name:     "a cookie before, behind an empty one",
			first:    "GET\nCookie:\nCookie: a=b",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "an API key before, with another spelling",
			first:    "GET\nX_API_KEY: a",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "an unusual name for credentials before",
			first:    "GET\nPrivate-Token: a",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a browser",
			first:    "GET\nSec-Fetch-User: ?1\nUser-Agent: a",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "a user, and a public response",
			first:    "GET\nAuthorization: a",
			response: ok("Cache-Control: public, max-age=60"),
			second:   "GET\nAuthorization: b",
			want:     cache.Hit,
		},
		{
			name:     "a cookie that fasthttp cannot parse",
			first:    "GET\nCookie: a={\"b\":1}",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "a certificate",
			first:    "GET\nSsl-Client-Subject-Dn: CN=a",
			response: ok("Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "private fields for the gateway",
			response: ok(`CDN-Cache-Control: max-age=60, private="X-Account"`),
			want:     cache.Miss,
		},
		{
			name:     "a space of Unicode",
			first:    "GET\nOrigin: a\u00a0",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET\nOrigin: a",
			want:     cache.Miss,
		},
		{
			name:     "cookies in two lines",
			first:    "GET\nCookie: a=b\nCookie: c",
			response: ok("Cache-Control: s-maxage=60", "Vary: Cookie"),
			second:   "GET\nCookie: a=b,c",
			want:     cache.Miss,
		},
		{
			name:     "a user, and proxy-revalidate",
			first:    "GET\nAuthorization: a",
			response: ok("Cache-Control: max-age=60, proxy-revalidate"),
			want:     cache.Miss,
		},
		{
			name:     "a user, and a lifetime for the gateway",
			first:    "GET\nAuthorization: a",
			response: ok("CDN-Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "the same with public",
			first:    "GET\nAuthorization: a",
			response: ok("CDN-Cache-Control: max-age=60", "Cache-Control: public"),
			want:     cache.Hit,
		},
		{
			name:     "a user's page that looks like a file",
			first:    "GET /account/x.css\nCookie: a=b",
			response: ok("Cache-Control: max-age=60"),
			second:   "GET /account/x.css",
			want:     cache.Miss,
		},
		{
			name:     "a user, and s-maxage",
			first:    "GET\nCookie: a=b",
			response: ok("Cache-Control: s-maxage=60"),
			want:     cache.Hit,
		},
		{
			name:     "a user, and must-revalidate",
			first:    "GET\nX-API-Key: a",
			response: ok("Cache-Control: max-age=60, must-revalidate"),
			want:     cache.Miss,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{test.response}}
				g := newGateway(1<<20, upstream.forward)
				defer g.cache.Close()
				if _, _, err := send(t, g, cmp.Or(test.first, "GET")); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Duration(test.after) * time.Second)
				if got, _, err := send(t, g, cmp.Or(test.second, "GET")); got != test.want || err != nil {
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
		{modified: 0, want: false},
		{modified: 1, want: true},
	} {
		t.Run(fmt.Sprint(test.modified, "s before Date"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{
					"200 OK\nETag: \"a\"\nLast-Modified: " + date(-test.modified) + "\nDate: " + date(0),
				}}
				g := newGateway(1<<20, upstream.forward)
				defer g.cache.Close()
				_, _, _ = send(t, g, "GET")
				_, _, _ = send(t, g, "GET")
				h := &upstream.requests[1].Header
				if got := len(h.Peek("If-None-Match"))+len(h.Peek("If-Modified-Since")) > 0; got != test.want {
					t.Errorf("changed %d seconds before: the cache asks whether the response has changed: %t",
						test.modified, got)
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
		{status: "500 Internal Server Error", want: 200},
		{status: "400 Bad Request", want: 200},
		{status: "404 Not Found", want: 404},
	} {
		t.Run(test.status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{
					"200 OK\nCache-Control: max-age=1",
					test.status + "\nCache-Control: max-age=60",
				}}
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
		{took: time.Millisecond, want: cache.Miss},
		{took: 10 * time.Second, want: cache.Stale},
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
						t.Errorf("%s later, after an error that took %s: got a %s, want a %s",
							after, test.took, outcome, test.want)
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
	upstream := &script{responses: slices.Repeat([]string{"200 OK\nCache-Control: max-age=60\nVary: A"}, 20)}
	g := newGateway(1<<20, upstream.forward)
	defer g.cache.Close()
	for i := range 20 {
		_, _, _ = send(t, g, fmt.Sprintf("GET\nA: %d", i))
	}
	stored := 0
	for i := range 20 {
		outcome, _, _ := send(t, g, fmt.Sprintf("GET\nCache-Control: only-if-cached\nA: %d", i))
		if outcome == cache.Hit {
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
	upstream := &script{responses: slices.Repeat([]string{"200 OK\nCache-Control: max-age=60\nVary: A"}, 50)}
	g := newGateway(1<<20, upstream.forward)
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
	upstream := &script{responses: []string{"200 OK\nCache-Control: max-age=60", "200 OK\nCache-Control: max-age=60"}}
	g := newGateway(1<<20, upstream.forward)
	g.policy.Vary = []string{"x-tenant"}
	defer g.cache.Close()
	for i, want := range []cache.Outcome{cache.Miss, cache.Miss, cache.Hit, cache.Hit} {
		if outcome, _, _ := send(t, g, fmt.Sprint("GET\nX-Tenant: ", i%2)); outcome != want {
			t.Errorf("request %d is a %s, want a %s", i, outcome, want)
		}
	}
}
