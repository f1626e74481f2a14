package routing

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// upstreamHeaders sends a GET request with these header lines, and returns those that the upstream has received.
func upstreamHeaders(t *testing.T, node *harness.Node, lines ...string) http.Header {
	t.Helper()
	request := strings.Join(append([]string{"GET /a HTTP/1.1", "Host: shop.example"}, lines...), "\r\n")
	return nodetest.Received(t, harness.RequestRaw(t, node.Addr, request+"\r\n\r\n")).Headers
}

// The X-Forwarded-* headers describe the client's request. Only a trusted proxy can set them, and only to valid values.
func TestForwardedHeaders(t *testing.T) {
	t.Parallel()
	direct, _ := nodetest.Start(t, openRoute)
	proxied, _ := nodetest.Start(t, openRoute, "trusted_proxies: [127.0.0.1]")

	f := func(node *harness.Node, lines []string, want headerValues) {
		t.Helper()
		t.Run(testutil.CaseName(lines), func(t *testing.T) {
			t.Helper()
			received := upstreamHeaders(t, node, lines...)

			nodetest.CheckHeaders(t, "the upstream", received, want)
			if strings.Contains(fmt.Sprint(received), "6.6.6.6") {
				t.Errorf("the upstream got a forged address: %v", received)
			}
		})
	}
	all := []string{
		"X-Forwarded-For: 192.0.2.1", "X-Forwarded-For: 192.0.2.2",
		"X-Forwarded-Proto: https",
		"X-Forwarded-Host: public.example, inner.example",
		"X-Forwarded-Prefix: /eu", "X-Forwarded-Prefix: /de/",
		"X-Real-IP: 6.6.6.6", "Forwarded: for=6.6.6.6", "X_Forwarded_For: 6.6.6.6",
	}
	ofConnection := headerValues{
		"X-Real-IP":          "127.0.0.1",
		"X-Forwarded-For":    "127.0.0.1",
		"X-Forwarded-Proto":  "http",
		"X-Forwarded-Host":   "shop.example",
		"X-Forwarded-Port":   "80",
		"X-Forwarded-Prefix": "",
	}

	// Without a trusted proxy, all that the client has sent is ignored.
	f(direct, all, ofConnection)

	// The client is the last address that is not trusted. The first host counts, the port follows from the scheme,
	// and prefixes are joined.
	f(proxied, all, headerValues{
		"X-Real-IP":          "192.0.2.2",
		"X-Forwarded-For":    "192.0.2.2, 127.0.0.1",
		"X-Forwarded-Proto":  "https",
		"X-Forwarded-Host":   "public.example",
		"X-Forwarded-Port":   "443",
		"X-Forwarded-Prefix": "/eu/de",
	})

	// Connection cannot remove them, and WSS means https.
	f(proxied, []string{
		"X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: WSS", "X-Forwarded-Port: 8443",
		"Connection: X-Forwarded-For, X-Forwarded-Proto",
	}, headerValues{
		"X-Real-IP":          "192.0.2.1",
		"X-Forwarded-For":    "192.0.2.1, 127.0.0.1",
		"X-Forwarded-Proto":  "https",
		"X-Forwarded-Host":   "shop.example",
		"X-Forwarded-Port":   "8443",
		"X-Forwarded-Prefix": "",
	})

	// Many proxies pass on what the client has sent. It must not lead others to another host.
	for _, prefix := range []string{
		"//evil.example", "https://evil.example", "/a//evil.example", `/\evil.example`, "evil.example",
	} {
		f(proxied, []string{"X-Forwarded-Prefix: " + prefix}, ofConnection)
	}
	invalid := []string{"X-Forwarded-Host: a@evil.example/", "X-Forwarded-Proto: javascript", "X-Forwarded-Port: 1/x"}
	f(proxied, invalid, ofConnection)
}

// Many servers, such as uvicorn, take the first address in X-Forwarded-For for the client.
func TestClientCannotForgeItsAddressForTheUpstream(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes:
  - {path: /plain, upstream: "${UPSTREAM}"}
  - {path: /cached, upstream: "${UPSTREAM}", cache: {}}
  - {path: /copied, upstream: "${UPSTREAM}", request_headers: {set: {X-Copy: "{header:X-Forwarded-For}"}}}
  - {path: /guarded, upstream: "${UPSTREAM}", forward_auth: {url: "${UPSTREAM}/check"}}`,
		"trusted_proxies: [127.0.0.1, 198.51.100.0/24]")

	received := make(chan http.Header, 2)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { received <- r.Header })

	// The upstream gets the list from the client on, which is the last address that is not trusted, and the peer.
	for sent, want := range map[string]string{
		"6.6.6.6, 192.0.2.1":               "192.0.2.1, 127.0.0.1",
		"6.6.6.6, 192.0.2.1, 198.51.100.7": "192.0.2.1, 198.51.100.7, 127.0.0.1", // through a CDN
		"6.6.6.6, 198.51.100.9, 192.0.2.1": "192.0.2.1, 127.0.0.1",               // the client names a trusted address
		"6.6.6.6, unknown":                 "127.0.0.1",                          // an invalid entry ends the search
	} {
		// For /guarded, the authorization service gets a request too.
		for path, requests := range map[string]int{"/plain": 1, "/cached": 1, "/copied": 1, "/guarded": 2} {
			if got := node.Get(path, "X-Forwarded-For", sent).Status; got != 200 {
				t.Fatalf("%s: got status %d", path, got)
			}

			for range requests {
				h := <-received
				if h.Get("X-Forwarded-For") != want || strings.Contains(fmt.Sprint(h), "6.6.6.6") {
					t.Errorf("%s with %q: the upstream got %v, want %s", path, sent, h, want)
				}
			}
		}
	}
}

// Frameworks use these headers instead of the request line, so a client could reach another route or poison a cache.
func TestOnlyTrustedProxiesOverrideTheURL(t *testing.T) {
	t.Parallel()
	direct, _ := nodetest.Start(t, openRoute)
	proxied, _ := nodetest.Start(t, openRoute, "trusted_proxies: [127.0.0.1]")

	for _, name := range []string{
		"X-Original-URL", "X-Original-URI", "X-Rewrite-URL", "X-Script-Name", "SCRIPT_NAME", "PATH_INFO",
		"X-Host", "X-Original-Host", "X-Forwarded-Server", "X-Url-Scheme", "X-Scheme", "Front-End-Https",
		"X-Forwarded-Ssl", "X-Forwarded-User",
	} {
		nodetest.CheckHeaders(t, "from a client", upstreamHeaders(t, direct, name+": /admin"), headerValues{name: ""})
		nodetest.CheckHeaders(t, "from a proxy", upstreamHeaders(t, proxied, name+": /admin"), headerValues{
			name: "/admin",
		})
	}

	// A proxy that removes the usual spelling lets these pass, so they may come from its client.
	for _, name := range []string{"x_rewrite_url", "X.Original.Host"} {
		nodetest.CheckHeaders(t, "from a client", upstreamHeaders(t, direct, name+": /admin"), headerValues{name: ""})
		nodetest.CheckHeaders(t, "from a proxy", upstreamHeaders(t, proxied, name+": /admin"), headerValues{name: ""})
	}
}

func TestHeadersListedInConnectionAreRemoved(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, openRoute)

	for _, connection := range []string{
		"Connection: keep-alive, X-Hop, Cookie",
		"Connection: cookie\r\nconnection: x-hop",
		"Connection: X-Real-IP,, X-Hop ,Cookie, Host", // cannot remove the gateway's own headers
	} {
		received := upstreamHeaders(t, node, connection, "X-Hop: 1", "X-Hop: 2", "Cookie: a=1", "X-Kept: 1")

		nodetest.CheckHeaders(t, connection, received, headerValues{
			"Connection": "",
			"X-Hop":      "",
			"Cookie":     "",
			"X-Kept":     "1",
			"X-Real-IP":  "127.0.0.1",
		})
	}
}

// An upstream may treat a POST as the method in such a header. The header is removed if that method has another route,
// or the client could delete an item without a token.
func TestMethodOverrideCannotChangeTheRoute(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/items/*", methods: [DELETE], upstream: "${UPSTREAM}", auth_required: true}
`, "trusted_proxies: [127.0.0.1]")

	const removed = ""
	f := func(path, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, headers), func(t *testing.T) {
			t.Helper()
			resp := harness.Request(t, "POST", node.URL(path), "", headers...)

			var got []string
			for name, values := range nodetest.Received(t, resp).Headers {
				if strings.Contains(strings.ToLower(name), "method") {
					got = append(got, values...)
				}
			}
			if strings.Join(got, "|") != want {
				t.Errorf("%s with %q: the upstream got the overrides %q, want %q", path, headers, got, want)
			}
		})
	}

	for _, name := range []string{"X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"} {
		// These methods have the same route as the POST.
		f("/items/7", "PATCH", name, "PATCH")
		f("/other", "delete", name, "delete")
		// A list is no method, and no route accepts TRACE without naming it.
		for _, value := range []string{"DELETE", "delete", "PATCH, DELETE", "TRACE"} {
			f("/items/7", removed, name, value)
		}
		f("/ITEMS/7", removed, name, "DELETE")                // many frameworks ignore the case
		f("/items/7", removed, name, "PATCH", name, "DELETE") // one header with two methods
	}
	// A look-alike is always removed. Of different headers that disagree, only the first stays.
	f("/items/7", removed, "X_HTTP_Method_Override", "DELETE")
	f("/items/7", "PATCH", "X-HTTP-Method", "PATCH", "X-Method-Override", "DELETE")
}

// The header names GET, which has another route, so it is removed. Then it must not select the first route either.
func TestRemovedMethodOverrideSelectsNoRoute(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/a", methods: [POST], headers: {X-HTTP-Method-Override: GET}, respond: {body: override}}
  - {path: "/a", methods: [POST], respond: {body: post}}
  - {path: "/a", methods: [GET], respond: {body: get}}
`)
	if resp := harness.Request(t, "POST", node.URL("/a"), "", "X-HTTP-Method-Override", "GET"); resp.Body != "post" {
		t.Errorf("got status %d and %q, want the route for a POST without the header", resp.Status, resp.Body)
	}
}

// Another proxy may authenticate, and the services may have tracing of their own. No route here needs a token and
// tracing is off, so the gateway neither removes, adds nor corrects these headers.
func TestFeaturesThatAreOffChangeNoHeader(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, openRoute)

	received := upstreamHeaders(t, node, "X-User-ID: ann")
	nodetest.CheckHeaders(t, "the upstream", received, headerValues{"X-User-ID": "ann", "Traceparent": ""})

	for _, parent := range []string{
		"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
		"a format of the future",
	} {
		received := upstreamHeaders(t, node, "traceparent: "+parent, "tracestate: A = b")
		nodetest.CheckHeaders(t, "the upstream", received, headerValues{"Traceparent": parent, "Tracestate": "A = b"})
	}
}

// If the gateway took "//a" for a host, it would serve /admin or /metrics, which a proxy in front denies and has not
// seen.
func TestTargetWithTwoSlashesIsNoURL(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", allow_ambiguous_path: true}]`)
	for _, target := range []string{"//a/admin/x?://", "//a/metrics?://", "//a/b://c/admin"} {
		resp := harness.RequestRaw(t, node.Addr, "GET "+target+" HTTP/1.1\r\nHost: h\r\n\r\n")

		if got := nodetest.Received(t, resp).URI; got != target {
			t.Errorf("%s was forwarded as %s", target, got)
		}
	}
}

// Rules and middleware may change the Origin that the upstream gets. CORS still judges the one that the client sent.
func TestCORSUsesTheOriginOfTheClient(t *testing.T) {
	t.Parallel()
	node := nodetest.StartWithMiddleware(t, `
cors: {allow_origins: ["https://app.example"]}
routes:
  - {path: /remove, upstream: "${UPSTREAM}", request_headers: {remove: [Origin]}}
  - {path: /set, upstream: "${UPSTREAM}", request_headers: {set: {Origin: "http://internal"}}}
  - {path: /middleware, upstream: "${UPSTREAM}", middleware: [remove]}
`, middleware.Handlers{"remove": func(c fiber.Ctx) error {
		c.Request().Header.Del("Origin")
		return c.Next()
	}})

	for path, want := range map[string]string{"/remove": "", "/set": "http://internal", "/middleware": ""} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			// ?echo makes the upstream respond with the value of that header.
			resp := node.For(t).Get(path+"?echo=Origin", "Origin", "https://app.example")

			nodetest.CheckHeaders(t, path, resp.Header, headerValues{
				"Access-Control-Allow-Origin": "https://app.example",
			})
			if resp.Body != want {
				t.Errorf("%s: the upstream got the origin %q, want %q", path, resp.Body, want)
			}
		})
	}
}

// The keys of limits appear in Redis.
func TestCredentialsInLimitKeysAreHashed(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: {name: signed, key_by: ["header:X-Auth", "header:X-Signature"], rate: 1, per: day}
`)

	node.Get("/", "X-Auth", "first-value", "X-Signature", "second-value")

	// Each value appears as the first 16 bytes of its SHA-256. Finding the request under that key proves it.
	hash := func(value string) string { return fmt.Sprintf("hash:%.16x", sha256.Sum256([]byte(value))) }
	key := hash("first-value") + "," + hash("second-value")
	if got := nodetest.LimitOf(t, node, "signed", key).Used; got != 1 {
		t.Errorf("the bucket %s has %d used, want 1", key, got)
	}
}
