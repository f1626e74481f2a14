package cache_test

import (
	"cmp"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// The upstream responds to a first request. Some time later, a second request is a hit only if it may reuse that
// response.
func TestWhichResponsesAreReused(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		firstRequest  string // the default is "GET /"
		response      string
		afterSeconds  int
		secondRequest string // the default is "GET /"
		want          cache.Outcome
	}{
		{
			name:         "a lifetime",
			response:     okWith("Cache-Control: max-age=60"),
			afterSeconds: 59,
			want:         cache.Hit,
		},
		{
			name:         "a lifetime that has passed",
			response:     okWith("Cache-Control: max-age=60"),
			afterSeconds: 60,
			want:         cache.Miss,
		},
		{
			// The cache guesses no lifetime from Last-Modified.
			name:     "no lifetime",
			response: okWith("Last-Modified: " + date(-10000)),
			want:     cache.Miss,
		},
		{
			name:     "a lifetime of 0",
			response: okWith("Cache-Control: max-age=0"),
			want:     cache.Miss,
		},
		{
			name:         "a lifetime for shared caches",
			response:     okWith("Cache-Control: s-maxage=60, max-age=1"),
			afterSeconds: 30,
			want:         cache.Hit,
		},
		{
			name:         "a shorter lifetime for shared caches",
			response:     okWith("Cache-Control: max-age=3600, s-maxage=1"),
			afterSeconds: 30,
			want:         cache.Miss,
		},
		{
			name:         "a lifetime that no number can hold",
			response:     okWith("Cache-Control: max-age=99999999999999999999"),
			afterSeconds: 600,
			want:         cache.Hit,
		},
		{
			name:         "the response is already old",
			response:     okWith("Cache-Control: max-age=60", "Age: 50"),
			afterSeconds: 5,
			want:         cache.Hit,
		},
		{
			name:         "the response is already too old",
			response:     okWith("Cache-Control: max-age=60", "Age: 50"),
			afterSeconds: 15,
			want:         cache.Miss,
		},
		{
			// It was 50 s old when it arrived, and is 65 s old now.
			name:         "an old Date",
			response:     okWith("Cache-Control: max-age=60", "Date: "+date(-50)),
			afterSeconds: 15,
			want:         cache.Miss,
		},
		{
			// It counts as 0.
			name:         "an invalid Age",
			response:     okWith("Cache-Control: max-age=60", "Age: 50x"),
			afterSeconds: 15,
			want:         cache.Hit,
		},
		{
			name:         "several ages: the first counts",
			response:     okWith("Cache-Control: max-age=60", "Age: 50, 0"),
			afterSeconds: 15,
			want:         cache.Miss,
		},

		{
			name:     "upper case",
			response: okWith("Cache-Control: MAX-AGE=60"),
			want:     cache.Hit,
		},
		{
			name:     "a quoted number",
			response: okWith(`Cache-Control: max-age="60"`),
			want:     cache.Hit,
		},
		{
			// This and the next four are invalid, and give no lifetime.
			name:     "a number in single quotes",
			response: okWith("Cache-Control: max-age='60'"),
			want:     cache.Miss,
		},
		{
			name:     "a negative number",
			response: okWith("Cache-Control: max-age=-60"),
			want:     cache.Miss,
		},
		{
			name:     "a fraction",
			response: okWith("Cache-Control: max-age=60.5"),
			want:     cache.Miss,
		},
		{
			name:     "a space before =",
			response: okWith("Cache-Control: max-age =60"),
			want:     cache.Miss,
		},
		{
			name:     "a space after =",
			response: okWith("Cache-Control: max-age= 60"),
			want:     cache.Miss,
		},
		{
			name:     "two lines",
			response: okWith("Cache-Control: foo", "Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "a directive in the text of another one",
			response: okWith(`Cache-Control: ext="no-store, \", private", max-age=60`),
			want:     cache.Hit,
		},
		{
			name:         "two lifetimes: the shorter one counts",
			response:     okWith("Cache-Control: max-age=60, max-age=1"),
			afterSeconds: 5,
			want:         cache.Miss,
		},

		{
			name:         "Expires",
			response:     okWith("Expires: " + date(60)),
			afterSeconds: 30,
			want:         cache.Hit,
		},
		{
			name:         "Expires has passed",
			response:     okWith("Expires: " + date(60)),
			afterSeconds: 61,
			want:         cache.Miss,
		},
		{
			// The upstream's clock is ahead. The lifetime is 110 - 100 = 10 s, at an age of 30 s.
			name:         "Expires counts from Date",
			response:     okWith("Date: "+date(100), "Expires: "+date(110)),
			afterSeconds: 30,
			want:         cache.Miss,
		},
		{
			// A lifetime of 110 s, at an age of 105 s.
			name:         "Expires, with an old Date",
			response:     okWith("Date: "+date(-100), "Expires: "+date(10)),
			afterSeconds: 5,
			want:         cache.Hit,
		},
		{
			// A lifetime of 110 s, at an age of 130 s.
			name:         "Expires has passed, with an old Date",
			response:     okWith("Date: "+date(-100), "Expires: "+date(10)),
			afterSeconds: 30,
			want:         cache.Miss,
		},
		{
			name:     "Expires: 0",
			response: okWith("Expires: 0"),
			want:     cache.Miss,
		},
		{
			// A repeated Expires is invalid, and so means that the response has expired.
			name:     "two Expires",
			response: okWith("Expires: "+date(60), "Expires: "+date(90)),
			want:     cache.Miss,
		},
		{
			// The fake clock starts at midnight on 1 January 2000, so this is an hour ahead.
			name:     "the format of RFC 850",
			response: okWith("Expires: Saturday, 01-Jan-00 01:00:00 GMT"),
			want:     cache.Hit,
		},
		{
			name:     "the format of C",
			response: okWith("Expires: Sat Jan  1 01:00:00 2000"),
			want:     cache.Hit,
		},
		{
			// Only GMT is valid.
			name:     "another time zone",
			response: okWith("Expires: Sat, 01 Jan 2000 01:00:00 CET"),
			want:     cache.Miss,
		},
		{
			name:     "max-age wins over Expires",
			response: okWith("Cache-Control: max-age=60", "Expires: 0"),
			want:     cache.Hit,
		},

		{
			name:     "no-store",
			response: okWith("Cache-Control: no-store, max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "private",
			response: okWith("Cache-Control: private, max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "no-cache",
			response: okWith("Cache-Control: no-cache, max-age=60"),
			want:     cache.Miss,
		},
		{
			// It overrules no-store if the cache knows the status, and otherwise forbids storing.
			name:     "must-understand, with a known status",
			response: okWith("Cache-Control: must-understand, no-store, max-age=60"),
			want:     cache.Hit,
		},
		{
			name:     "must-understand, with an unknown status",
			response: "299 Own\nCache-Control: must-understand, max-age=60",
			want:     cache.Miss,
		},
		{
			name:     "Set-Cookie",
			response: okWith("Cache-Control: max-age=60", "Set-Cookie: a=b"),
			want:     cache.Miss,
		},
		{
			name:     "an event stream",
			response: okWith("Cache-Control: max-age=60", "Content-Type: text/event-stream"),
			want:     cache.Miss,
		},

		{
			name:     "CDN-Cache-Control wins",
			response: okWith("CDN-Cache-Control: max-age=60", "Cache-Control: no-store"),
			want:     cache.Hit,
		},
		{
			name:     "CDN-Cache-Control forbids",
			response: okWith("CDN-Cache-Control: no-store", "Cache-Control: max-age=60"),
			want:     cache.Miss,
		},
		{
			name:     "an invalid CDN-Cache-Control is ignored",
			response: okWith("CDN-Cache-Control: max-age=", "Cache-Control: max-age=60"),
			want:     cache.Hit,
		},
		{
			// That makes it invalid, so the no-store applies.
			name:     "CDN-Cache-Control with text as a number",
			response: okWith(`CDN-Cache-Control: max-age="60"`, "Cache-Control: no-store"),
			want:     cache.Miss,
		},
		{
			// A valid one replaces Expires too.
			name:     "CDN-Cache-Control without a lifetime",
			response: okWith("CDN-Cache-Control: foo", "Expires: "+date(60)),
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
			// This status and the next two are about one client, and are never stored.
			name:     "a client has sent too many requests",
			response: "429 Too Many Requests\nCache-Control: max-age=60",
			want:     cache.Miss,
		},
		{
			name:         "a client accepts only unknown formats",
			firstRequest: "GET /\nAccept: a/b",
			response:     "406 Not Acceptable\nCache-Control: max-age=60",
			want:         cache.Miss,
		},
		{
			name:     "a client has sent too large headers",
			response: "431 Too Large\nCache-Control: max-age=60",
			want:     cache.Miss,
		},
		{
			// A part is not stored.
			name:     "206",
			response: "206 Partial\nCache-Control: max-age=60",
			want:     cache.Miss,
		},

		{
			name:          "another query",
			firstRequest:  "GET /?a=1",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /?a=2",
			want:          cache.Miss,
		},
		{
			name:          "another path",
			firstRequest:  "GET /a",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /b",
			want:          cache.Miss,
		},
		{
			name:          "HEAD after GET",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "HEAD /",
			want:          cache.Hit,
		},
		{
			name:         "GET after HEAD",
			firstRequest: "HEAD /",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:          "POST after GET",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "POST /",
			want:          cache.Bypass,
		},
		{
			name:          "a range after GET",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nRange: bytes=0-3",
			want:          cache.Hit,
		},
		{
			// The cache ignores this wish: clients cannot force a request to the upstream.
			name:          "the client wants no old response",
			response:      okWith("Cache-Control: max-age=60"),
			afterSeconds:  30,
			secondRequest: "GET /\nCache-Control: no-cache, max-age=0",
			want:          cache.Hit,
		},
		{
			name:         "the client forbids to store its response",
			firstRequest: "GET /\nCache-Control: no-store",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// Some frameworks obey such headers, so they select a variant.
			name:          "a header that replaces the path",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nX-Original-URL: /admin",
			want:          cache.Miss,
		},
		{
			name:         "a header that has replaced the path",
			firstRequest: "GET /\nX-Rewrite-URL: /admin",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// The upstream may read this as X-HTTP-Method-Override, so the first request bypasses the cache.
			name:         "a header that has replaced the method, with another spelling",
			firstRequest: "GET /\nX_HTTP_METHOD_OVERRIDE: DELETE",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:         "a header that has replaced the host, behind an empty one",
			firstRequest: "GET /\nX-Host:\nX-Host: evil.example",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// The upstream may read it as Accept-Language, so the first request bypasses the cache.
			name:         "Vary, and another spelling of the header",
			firstRequest: "GET /\nAccept_Language: de",
			response:     okWith("Cache-Control: max-age=60", "Vary: Accept-Language"),
			want:         cache.Miss,
		},
		{
			// Neither Connection nor an upgrade other than WebSocket matters to the cache.
			name:          "a client that closes its connection",
			firstRequest:  "GET /\nConnection: close",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nConnection: keep-alive, Upgrade\nUpgrade: h2c",
			want:          cache.Hit,
		},
		{
			name:          "a WebSocket",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nConnection: Upgrade\nUpgrade: WebSocket",
			want:          cache.Bypass,
		},

		{
			name:          "Vary, and the same value",
			firstRequest:  "GET /\nA: 1",
			response:      okWith("Cache-Control: max-age=60", "Vary: A"),
			secondRequest: "GET /\nA: 1",
			want:          cache.Hit,
		},
		{
			name:          "Vary, and another value",
			firstRequest:  "GET /\nA: 1",
			response:      okWith("Cache-Control: max-age=60", "Vary: A"),
			secondRequest: "GET /\nA: 2",
			want:          cache.Miss,
		},
		{
			name:         "Vary, and no value",
			firstRequest: "GET /\nA: 1",
			response:     okWith("Cache-Control: max-age=60", "Vary: A"),
			want:         cache.Miss,
		},
		{
			name:          "Vary, and no value before",
			response:      okWith("Cache-Control: max-age=60", "Vary: A"),
			secondRequest: "GET /\nA: 1",
			want:          cache.Miss,
		},
		{
			name:          "Vary, and other spaces and lines",
			firstRequest:  "GET /\nA: 1,  2\nA: 3",
			response:      okWith("Cache-Control: max-age=60", "Vary: A"),
			secondRequest: "GET /\nA: 1,2 ,3",
			want:          cache.Hit,
		},
		{
			name:          "Vary in two lines",
			firstRequest:  "GET /\nA: 1\nB: 1",
			response:      okWith("Cache-Control: max-age=60", "Vary: A", "Vary: b"),
			secondRequest: "GET /\nA: 1\nB: 2",
			want:          cache.Miss,
		},
		{
			name:     "Vary: *",
			response: okWith("Cache-Control: max-age=60", "Vary: A, *"),
			want:     cache.Miss,
		},
		{
			// Their order and their positive weights do not matter.
			name:          "the same encodings",
			firstRequest:  "GET /\nAccept-Encoding: gzip, deflate, br",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			secondRequest: "GET /\nAccept-Encoding: br;q=1.0, gzip; q=0.8, deflate",
			want:          cache.Hit,
		},
		{
			name:          "an encoding in a parameter, which nginx accepts",
			firstRequest:  "GET /\nAccept-Encoding: identity; gzip",
			response:      okWith("Cache-Control: max-age=60", "Content-Encoding: gzip"),
			secondRequest: "GET /\nAccept-Encoding: identity",
			want:          cache.Miss,
		},
		{
			name:          "nginx does not compress for proxies",
			firstRequest:  "GET /\nAccept-Encoding: gzip\nVia: 1.1 a",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nAccept-Encoding: gzip",
			want:          cache.Miss,
		},
		{
			// Only the presence of Via selects a variant.
			name:          "another proxy",
			firstRequest:  "GET /\nVia: 1.1 a",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nVia: 1.1 b",
			want:          cache.Hit,
		},
		{
			// nginx does not recognize gzip next to a tab, so this is a variant of its own.
			name:          "a tab after an encoding",
			firstRequest:  "GET /\nAccept-Encoding: gzip\t, br",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			secondRequest: "GET /\nAccept-Encoding: gzip, br",
			want:          cache.Miss,
		},
		{
			// Upstreams disagree on what it means, so this is a variant of its own.
			name:          "an invalid weight",
			firstRequest:  "GET /\nAccept-Encoding: gzip;q=x",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			secondRequest: "GET /\nAccept-Encoding: gzip",
			want:          cache.Miss,
		},
		{
			name:          "an encoding in upper case, which many upstreams do not know",
			firstRequest:  "GET /\nAccept-Encoding: GZIP",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			secondRequest: "GET /\nAccept-Encoding: gzip",
			want:          cache.Miss,
		},
		{
			// The * may be an echo, and so does not show that all origins are allowed.
			name:          "an upstream that repeats the origin *",
			firstRequest:  "GET /\nOrigin: *",
			response:      okWith("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"),
			secondRequest: "GET /\nOrigin: https://shop.example",
			want:          cache.Miss,
		},
		{
			name:          "an encoding is forbidden",
			firstRequest:  "GET /\nAccept-Encoding: gzip, br",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding"),
			secondRequest: "GET /\nAccept-Encoding: gzip, br;q=0",
			want:          cache.Miss,
		},
		{
			name:         "a compressed body without Vary, as nginx sends it",
			firstRequest: "GET /\nAccept-Encoding: gzip",
			response:     okWith("Cache-Control: max-age=60", "Content-Encoding: gzip"),
			want:         cache.Miss,
		},
		{
			// The upstream might compress it for the second client.
			name:          "an uncompressed body without Vary, for a client that accepts no compression",
			firstRequest:  "GET /\nAccept-Encoding: identity",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nAccept-Encoding: gzip",
			want:          cache.Miss,
		},
		{
			// Not even for a client that accepts gzip, so it suits all clients.
			name:         "a body that the upstream does not compress",
			firstRequest: "GET /\nAccept-Encoding: br, gzip",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Hit,
		},
		{
			name:          "languages in upper case",
			firstRequest:  "GET /\nAccept-Language: en-US",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Language"),
			secondRequest: "GET /\nAccept-Language: EN-us",
			want:          cache.Hit,
		},
		{
			name:          "languages in upper case before",
			firstRequest:  "GET /\nAccept-Language: EN-us, ZH-hANS;q=0.5",
			response:      okWith("Cache-Control: max-age=60", "Vary: Accept-Language"),
			secondRequest: "GET /\nAccept-Language: en-US, zh-Hans;q=0.5",
			want:          cache.Hit,
		},
		{
			name:         "an upstream that ignores the weight of an encoding",
			firstRequest: "GET /\nAccept-Encoding: gzip;q=0",
			response:     okWith("Cache-Control: max-age=60", "Vary: Accept-Encoding", "Content-Encoding: gzip"),
			want:         cache.Miss,
		},
		{
			// Origin selects a variant even without Vary, unless the response allows every origin.
			name:          "no origin, and then one that needs permission",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nOrigin: http://a",
			want:          cache.Miss,
		},
		{
			name:          "every origin is allowed",
			firstRequest:  "GET /\nOrigin: http://a",
			response:      okWith("Cache-Control: max-age=60", "Access-Control-Allow-Origin: *"),
			secondRequest: "GET /\nOrigin: http://b",
			want:          cache.Hit,
		},
		{
			name:          "an origin without Vary",
			firstRequest:  "GET /\nOrigin: http://a",
			response:      okWith("Cache-Control: max-age=60", "Access-Control-Allow-Origin: http://a"),
			secondRequest: "GET /\nOrigin: http://b",
			want:          cache.Miss,
		},

		{
			// A request with credentials shares a response only if that says public or s-maxage.
			name:         "a user before",
			firstRequest: "GET /\nAuthorization: a",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:          "a user afterwards",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nAuthorization: a",
			want:          cache.Miss,
		},
		{
			name:          "a cookie afterwards",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nCookie: a=b",
			want:          cache.Miss,
		},
		{
			name:         "a cookie before, behind an empty one",
			firstRequest: "GET /\nCookie:\nCookie: a=b",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:         "an API key before, with another spelling",
			firstRequest: "GET /\nX_API_KEY: a",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:         "an unusual name for credentials before",
			firstRequest: "GET /\nPrivate-Token: a",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// These headers are no credentials, although their names contain "User".
			name:         "a browser",
			firstRequest: "GET /\nSec-Fetch-User: ?1\nUser-Agent: a",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Hit,
		},
		{
			name:          "a user, and a public response",
			firstRequest:  "GET /\nAuthorization: a",
			response:      okWith("Cache-Control: public, max-age=60"),
			secondRequest: "GET /\nAuthorization: b",
			want:          cache.Hit,
		},
		{
			name:         "a cookie that fasthttp cannot parse",
			firstRequest: "GET /\nCookie: a={\"b\":1}",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// A proxy passes on the client's certificate, which counts as credentials.
			name:         "a certificate",
			firstRequest: "GET /\nSsl-Client-Subject-Dn: CN=a",
			response:     okWith("Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			// The list of fields is ignored, so the whole response is private.
			name:     "private fields for the gateway",
			response: okWith(`CDN-Cache-Control: max-age=60, private="X-Account"`),
			want:     cache.Miss,
		},
		{
			// It is not trimmed, so the origins differ.
			name:          "a space of Unicode",
			firstRequest:  "GET /\nOrigin: a\u00a0",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /\nOrigin: a",
			want:          cache.Miss,
		},
		{
			// Cookie is no list, so two lines differ from one with a comma.
			name:          "cookies in two lines",
			firstRequest:  "GET /\nCookie: a=b\nCookie: c",
			response:      okWith("Cache-Control: s-maxage=60", "Vary: Cookie"),
			secondRequest: "GET /\nCookie: a=b,c",
			want:          cache.Miss,
		},
		{
			name:         "a user, and proxy-revalidate",
			firstRequest: "GET /\nAuthorization: a",
			response:     okWith("Cache-Control: max-age=60, proxy-revalidate"),
			want:         cache.Miss,
		},
		{
			name:         "a user, and a lifetime for the gateway",
			firstRequest: "GET /\nAuthorization: a",
			response:     okWith("CDN-Cache-Control: max-age=60"),
			want:         cache.Miss,
		},
		{
			name:         "a user, a lifetime for the gateway, and public",
			firstRequest: "GET /\nAuthorization: a",
			response:     okWith("CDN-Cache-Control: max-age=60", "Cache-Control: public"),
			want:         cache.Hit,
		},
		{
			name:          "a user's response whose path looks like a file",
			firstRequest:  "GET /account/x.css\nCookie: a=b",
			response:      okWith("Cache-Control: max-age=60"),
			secondRequest: "GET /account/x.css",
			want:          cache.Miss,
		},
		{
			name:         "a user, and s-maxage",
			firstRequest: "GET /\nCookie: a=b",
			response:     okWith("Cache-Control: s-maxage=60"),
			want:         cache.Hit,
		},
		{
			name:         "a user, and must-revalidate",
			firstRequest: "GET /\nX-API-Key: a",
			response:     okWith("Cache-Control: max-age=60, must-revalidate"),
			want:         cache.Miss,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{test.response}}
				proxy := newGateway(1*MiB, upstream.forward)
				defer proxy.cache.Close()
				if first := send(t, proxy, cmp.Or(test.firstRequest, "GET /")); first.err != nil {
					t.Fatal(first.err)
				}

				time.Sleep(time.Duration(test.afterSeconds) * time.Second)
				second := send(t, proxy, cmp.Or(test.secondRequest, "GET /"))

				if second.outcome != test.want || second.err != nil {
					t.Errorf("the second response is a %s (error %v), want a %s", second.outcome, second.err, test.want)
				}
				wantRequests := 2
				if test.want == cache.Hit {
					wantRequests = 1
				}
				if got := len(upstream.requests); got != wantRequests {
					t.Errorf("the upstream got %d requests, want %d", got, wantRequests)
				}
			})
		})
	}
}

// A resource can change twice in a second. Then both versions have the same Last-Modified, and with nginx even the same
// ETag, so a 304 would prove nothing.
func TestRecentResponsesAreNotRevalidated(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name            string
		lastModified    string
		wantConditional bool
	}{
		{name: "modified in the second of its Date", lastModified: date(0), wantConditional: false},
		{name: "modified a second earlier", lastModified: date(-1), wantConditional: true},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// The response has no lifetime, so each request reaches the upstream.
				upstream := &script{responses: []string{
					okWith(`ETag: "a"`, "Last-Modified: "+test.lastModified, "Date: "+date(0)),
				}}
				proxy := newGateway(1*MiB, upstream.forward)
				defer proxy.cache.Close()

				send(t, proxy, "GET /")
				send(t, proxy, "GET /")

				second := &upstream.requests[1].Header
				got := len(second.Peek("If-None-Match")) > 0 || len(second.Peek("If-Modified-Since")) > 0
				if got != test.wantConditional {
					t.Errorf("the second request is conditional: %t, want %t\n%s", got, test.wantConditional, second)
				}
			})
		})
	}
}

// Many servers add the same Cache-Control to every response, including errors that a client can provoke with an unusual
// header.
func TestErrorDoesNotReplaceResponse(t *testing.T) {
	t.Parallel()
	tests := []struct {
		status         string
		wantNextStatus int
	}{
		{status: "500 Internal Server Error", wantNextStatus: 200},
		{status: "400 Bad Request", wantNextStatus: 200},
		{status: "404 Not Found", wantNextStatus: 404}, // no error: the resource is gone
	}

	for _, test := range tests {
		t.Run(test.status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				upstream := &script{responses: []string{
					"200 OK\nCache-Control: max-age=1",
					test.status + "\nCache-Control: max-age=60",
					"200 OK", // for the next client, unless the error was stored
				}}
				proxy := newStaleIfErrorGateway(upstream.forward)
				defer proxy.cache.Close()
				send(t, proxy, "GET /")

				// Once the 200 is stale, the upstream sends the cacheable error to one client.
				time.Sleep(10 * time.Second)
				send(t, proxy, "GET /")

				if next := send(t, proxy, "GET /"); next.err != nil || next.status() != test.wantNextStatus {
					t.Errorf("the next client got %d (error %v), want %d", next.status(), next.err, test.wantNextStatus)
				}
			})
		})
	}
}

// A client that provokes an error must not cause stale responses for others. Only an error that takes a second or more
// marks the upstream as failing.
func TestQuickErrorsAffectNobodyElse(t *testing.T) {
	t.Parallel()
	tests := []struct {
		errorTakes time.Duration
		wantNext   cache.Outcome
	}{
		{errorTakes: time.Millisecond, wantNext: cache.Miss},
		{errorTakes: 10 * time.Second, wantNext: cache.Stale},
	}

	for _, test := range tests {
		t.Run(test.errorTakes.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newStaleIfErrorGateway(func(r *fasthttp.Request, resp *fasthttp.Response) error {
					if len(r.Header.Peek("X-Bad")) > 0 {
						time.Sleep(test.errorTakes)
						resp.SetStatusCode(500)
						return nil
					}
					resp.Header.Set("Cache-Control", "stale-if-error=3600")
					return nil
				})
				defer proxy.cache.Close()
				send(t, proxy, "GET /")

				// For a minute after a response without a lifetime (hitForPassTime), requests are forwarded. Later, the
				// cache fetches them. Try both.
				for _, pause := range []time.Duration{0, 2 * time.Minute} {
					time.Sleep(pause)
					send(t, proxy, "GET /", "X-Bad: 1")

					if next := sendAndSettle(t, proxy, "GET /"); next.outcome != test.wantNext {
						t.Errorf("after %s: the next client got a %s, want a %s", pause, next.outcome, test.wantNext)
					}
				}
			})
		})
	}
}

// Clients can invent any number of values for a header that Vary lists.
func TestAtMost16VariantsAreStored(t *testing.T) {
	t.Parallel()
	proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60", "Vary: A"))
	defer proxy.cache.Close()

	for i := range 20 {
		send(t, proxy, "GET /", fmt.Sprint("A: ", i))
	}

	stored := 0
	for i := range 20 {
		if send(t, proxy, "GET /", "Cache-Control: only-if-cached", fmt.Sprint("A: ", i)).outcome == cache.Hit {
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
	proxy := newGateway(1*MiB, upstream.forward)
	defer proxy.cache.Close()

	user := send(t, proxy, "GET /", "Cookie: a=b", `If-None-Match: "a"`)

	if user.err != nil || user.status() != 304 {
		t.Errorf("got status %d (error %v), want 304", user.status(), user.err)
	}
	if got := string(upstream.requests[0].Header.Peek("If-None-Match")); got != `"a"` {
		t.Errorf(`the upstream got If-None-Match: %s, want "a"`, got)
	}
}

// The gateway adds headers that tell the upstream who the client is. The cache does not see their values, so it cannot
// select a variant by them.
func TestResponseThatVariesOnAHeaderOfTheGatewayIsNotShared(t *testing.T) {
	t.Parallel()
	tests := []struct {
		vary string
		want cache.Outcome
	}{
		{"X-Real-Ip", cache.Miss},
		{"X-Request-Id", cache.Miss},
		{"X-Forwarded-Proto", cache.Hit}, // the exception: the scheme is part of the URL
	}

	for _, test := range tests {
		t.Run(test.vary, func(t *testing.T) {
			proxy := newGateway(1*MiB, respondOK("Cache-Control: public, max-age=60", "Vary: "+test.vary))
			defer proxy.cache.Close()

			send(t, proxy, "GET /", "Authorization: ann")
			other := send(t, proxy, "GET /", "Authorization: bob")

			if other.outcome != test.want {
				t.Errorf("another user got a %s, want a %s", other.outcome, test.want)
			}
		})
	}
}

// A URL has room for 16 variants. The least recently used one is evicted, not the oldest.
func TestPopularVariantStays(t *testing.T) {
	t.Parallel()
	proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60", "Vary: A"))
	defer proxy.cache.Close()
	send(t, proxy, "GET /", "A: popular")

	for i := range 40 {
		send(t, proxy, "GET /", fmt.Sprint("A: ", i))

		if popular := send(t, proxy, "GET /", "A: popular"); popular.outcome != cache.Hit {
			t.Fatalf("after %d other variants, the popular one is a %s, want a hit", i+1, popular.outcome)
		}
	}
}

func TestVaryOfThePolicySelectsVariantsThatTheUpstreamDoesNotName(t *testing.T) {
	t.Parallel()
	proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60"))
	proxy.policy.Vary = []string{"x-tenant"}
	defer proxy.cache.Close()

	// Each tenant has a miss of its own, and then a hit.
	for _, want := range []cache.Outcome{cache.Miss, cache.Hit} {
		for _, tenant := range []string{"a", "b"} {
			if got := send(t, proxy, "GET /", "X-Tenant: "+tenant).outcome; got != want {
				t.Errorf("tenant %s got a %s, want a %s", tenant, got, want)
			}
		}
	}
}
