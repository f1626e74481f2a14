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

const openRoute = `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`

// upstreamHeaders sends a GET request with these header lines, and returns those that the upstream has received.
func upstreamHeaders(t *testing.T, n *harness.Node, lines ...string) http.Header {
	t.Helper()
	request := strings.Join(append([]string{"GET /a HTTP/1.1", "Host: shop.example"}, lines...), "\r\n")
	return nodetest.Received(t, harness.RequestRaw(t, n.Addr, request+"\r\n\r\n")).Headers
}

func TestForwardedHeaders(t *testing.T) {
	t.Parallel()
	direct, _ := nodetest.Start(t, openRoute)
	proxied, _ := nodetest.Start(t, openRoute, "trusted_proxies: [127.0.0.1]")
	f := func(n *harness.Node, want string, lines ...string) {
		t.Helper()
		t.Run(testutil.CaseName(lines), func(t *testing.T) {
			t.Helper()
			h := upstreamHeaders(t, n.For(t), lines...)
			var got []string
			for _, name := range []string{"X-Real-Ip", "X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Prefix"} {
				got = append(got, strings.Join(h[name], "+"))
			}
			if strings.Join(got, "|") != want || strings.Contains(fmt.Sprint(h), "6.6.6.6") {
				t.Errorf("%q: the upstream got %v, want %s", lines, h, want)
			}
		})
	}
	all := []string{
		"X-Forwarded-For: 192.0.2.1", "X-Forwarded-For: 192.0.2.2", "X-Forwarded-Proto: https", "X-Forwarded-Host: public.example, inner.example",
		"X-Forwarded-Prefix: /eu", "X-Forwarded-Prefix: /de/", "X-Real-IP: 6.6.6.6", "Forwarded: for=6.6.6.6", "X_Forwarded_For: 6.6.6.6",
	}
	const unchanged = "127.0.0.1|127.0.0.1|http|shop.example|80|"
	f(direct, unchanged, all...)
	f(proxied, "192.0.2.2|192.0.2.2, 127.0.0.1|https|public.example|443|/eu/de", all...)
	f(proxied, "192.0.2.1|192.0.2.1, 127.0.0.1|https|shop.example|8443|",
		"X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: WSS", "X-Forwarded-Port: 8443", "Connection: X-Forwarded-For, X-Forwarded-Proto")
	// Many proxies pass on what the client has sent. It must not lead others to another host.
	for _, prefix := range []string{"//evil.example", "https://evil.example", "/a//evil.example", `/\evil.example`, "evil.example"} {
		f(proxied, unchanged, "X-Forwarded-Prefix: "+prefix)
	}
	f(proxied, unchanged, "X-Forwarded-Host: a@evil.example/", "X-Forwarded-Proto: javascript", "X-Forwarded-Port: 1/x")
}

// Many servers, such as uvicorn, take the first address in X-Forwarded-For for the client.
func TestClientCannotForgeItsAddressForTheUpstream(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: /plain, upstream: "${UPSTREAM}"}
  - {path: /cached, upstream: "${UPSTREAM}", cache: {}}
  - {path: /copied, upstream: "${UPSTREAM}", request_headers: {set: {X-Copy: "{header:X-Forwarded-For}"}}}
  - {path: /guarded, upstream: "${UPSTREAM}", forward_auth: {url: "${UPSTREAM}/check"}}`,
		"trusted_proxies: [127.0.0.1, 198.51.100.0/24]")

	received := make(chan http.Header, 2)
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) { received <- r.Header })

	for sent, want := range map[string]string{
		"6.6.6.6, 192.0.2.1":               "192.0.2.1, 127.0.0.1",
		"6.6.6.6, 192.0.2.1, 198.51.100.7": "192.0.2.1, 198.51.100.7, 127.0.0.1", // through a CDN
		"6.6.6.6, 198.51.100.9, 192.0.2.1": "192.0.2.1, 127.0.0.1",               // the client names a trusted address
		"6.6.6.6, unknown":                 "127.0.0.1",
	} {
		for path, requests := range map[string]int{"/plain": 1, "/cached": 1, "/copied": 1, "/guarded": 2} {
			if got := n.Get(path, "X-Forwarded-For", sent).Status; got != 200 {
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
	f := func(fromProxy bool, names ...string) {
		t.Helper()
		t.Run(testutil.CaseName(names), func(t *testing.T) {
			t.Helper()
			for _, name := range names {
				if got := upstreamHeaders(t, direct.For(t), name+": /admin").Get(name); got != "" {
					t.Errorf("the upstream got %s from a client", name)
				}
				if got := upstreamHeaders(t, proxied.For(t), name+": /admin").Get(name); (got != "") != fromProxy {
					t.Errorf("the upstream got %s: %q from a trusted proxy", name, got)
				}
			}
		})
	}
	f(true, "X-Original-URL", "X-Original-URI", "X-Rewrite-URL", "X-Script-Name", "SCRIPT_NAME", "PATH_INFO")
	f(true, "X-Host", "X-Original-Host", "X-Forwarded-Server", "X-Url-Scheme", "X-Scheme", "Front-End-Https", "X-Forwarded-Ssl", "X-Forwarded-User")
	f(false, "x_rewrite_url", "X.Original.Host") // a proxy that removes the usual spelling lets these pass
}

func TestHeadersListedInConnectionAreRemoved(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, openRoute)
	for _, connection := range []string{"keep-alive, X-Hop, Cookie", "cookie\r\nconnection: x-hop", "X-Real-IP,, X-Hop ,Cookie, Host"} {
		h := upstreamHeaders(t, n, "Connection: "+connection, "X-Hop: 1", "X-Hop: 2", "Cookie: a=1", "X-Kept: 1")
		if h["X-Hop"] != nil || h["Cookie"] != nil || h["Connection"] != nil || h["X-Kept"] == nil || h["X-Real-Ip"] == nil {
			t.Errorf("%q: the upstream got %v", connection, h)
		}
	}
}

func TestMethodOverrideCannotChangeTheRoute(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/items/*", methods: [DELETE], upstream: "${UPSTREAM}", auth_required: true}
`, "trusted_proxies: [127.0.0.1]")
	f := func(path, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, headers), func(t *testing.T) {
			t.Helper()
			var got []string
			for name, values := range nodetest.Received(t, harness.Request(t, "POST", n.URL(path), "", headers...)).Headers {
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
		f("/items/7", "PATCH", name, "PATCH")
		f("/other", "delete", name, "delete")
		for _, value := range []string{"DELETE", "delete", "PATCH, DELETE", "TRACE"} {
			f("/items/7", "", name, value)
		}
		f("/ITEMS/7", "", name, "DELETE") // many frameworks ignore the case
		f("/items/7", "", name, "PATCH", name, "DELETE")
	}
	f("/items/7", "", "X_HTTP_Method_Override", "DELETE")
	f("/items/7", "PATCH", "X-HTTP-Method", "PATCH", "X-Method-Override", "DELETE")
}

func TestRemovedMethodOverrideSelectsNoRoute(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - {path: "/a", methods: [POST], headers: {X-HTTP-Method-Override: GET}, respond: {body: override}}
  - {path: "/a", methods: [POST], respond: {body: post}}
  - {path: "/a", methods: [GET], respond: {body: get}}
`)
	if resp := harness.Request(t, "POST", n.URL("/a"), "", "X-HTTP-Method-Override", "GET"); resp.Body != "post" {
		t.Errorf("got status %d and %q, want the route for a POST without the header", resp.Status, resp.Body)
	}
}

// Another proxy may authenticate, and the services may have tracing of their own.
func TestFeaturesThatAreOffChangeNoHeader(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, openRoute)
	if h := upstreamHeaders(t, n, "X-User-ID: ann"); h.Get("X-User-Id") != "ann" || h["Traceparent"] != nil {
		t.Errorf("the upstream got %v, want X-User-ID and no traceparent", h)
	}
	for _, parent := range []string{"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "a format of the future"} {
		if h := upstreamHeaders(t, n, "traceparent: "+parent, "tracestate: A = b"); h.Get("Traceparent") != parent || h.Get("Tracestate") != "A = b" {
			t.Errorf("the upstream got %v, want the trace headers unchanged", h)
		}
	}
}

// A proxy in front that denies /admin and /metrics has seen other paths.
func TestTargetWithTwoSlashesIsNoURL(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", allow_ambiguous_path: true}]`)
	for _, target := range []string{"//a/admin/x?://", "//a/metrics?://", "//a/b://c/admin"} {
		if got := nodetest.Received(t, harness.RequestRaw(t, n.Addr, "GET "+target+" HTTP/1.1\r\nHost: h\r\n\r\n")).URI; got != target {
			t.Errorf("%s was forwarded as %s", target, got)
		}
	}
}

func TestCORSUsesTheOriginOfTheClient(t *testing.T) {
	t.Parallel()
	n := nodetest.StartWithMiddleware(t, `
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
			resp := n.For(t).Get(path+"?echo=Origin", "Origin", "https://app.example")
			if got := resp.Header.Get("Access-Control-Allow-Origin"); got != "https://app.example" || resp.Body != want {
				t.Errorf("%s: the client may use the origin %q, and the upstream got %q", path, got, resp.Body)
			}
		})
	}
}

// The keys of limits appear in Redis.
func TestCredentialsInLimitKeysAreHashed(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {name: signed, key_by: ["header:X-Auth", "header:X-Signature"], rate: 1, per: day}}]`)
	n.Get("/", "X-Auth", "first-value", "X-Signature", "second-value")
	key := fmt.Sprintf("hash:%.16x,hash:%.16x", sha256.Sum256([]byte("first-value")), sha256.Sum256([]byte("second-value")))
	if got := nodetest.LimitOf(n, t, "signed", key).Used; got != 1 {
		t.Errorf("the bucket %s has %d used, want 1", key, got)
	}
}
