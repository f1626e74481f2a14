package gateway_test

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// FuzzOneReading checks that all parts agree on the method, the host and the path of every request that is accepted.
//
// The upstream reads a request as the most credulous framework would, and puts its reading into the response. That may
// come from the cache. It must be what the middleware has just seen, what net/url finds in the client's target, and on
// the route that the router has chosen.
func FuzzOneReading(f *testing.F) {
	// Each seed has a method, a target, a host and further header lines.
	for _, seed := range [][4]string{
		{"GET", "/a/x?q", "h", "X-Other: 1"},
		{"GET", "/a/x?r", "h", "X-Original-URL: /b"},
		{"GET", "/a/x?q", "other", "X-Forwarded-Host: h"},
		{"GET", "/%61/x#f", "H:80", "X_Original_Host: other"},
		{"GET", "//a/a/x?://", "h", "Connection: Host"},
		{"GET", "//a//other/data?x=://", "h", "SCRIPT_NAME: /a"},
		{"GET", "http://other/a/x", "h", "X-Host: other"},
		{"GET", "hTTp://h?x", "h", "X-Other: 1"},
		{"delete", "/a/x", "h", "X-Other: 1"},
		{"DELETE", "/a/x", "h", "X-Other: 1"},
		{"GET", "/a/x?q", "h", "X-HTTP-Method-Override: delete"},
		{"POST", "/a/x", "h", "X-Method-Override: PUT\r\nX-HTTP-Method: DELETE"},
	} {
		f.Add(seed[0], seed[1], seed[2], seed[3])
	}

	// The upstream believes every header that overrides the method, the host or the path.
	upstream := harness.StartUpstream(f)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		host := r.Host
		target := r.RequestURI
		for name, values := range r.Header {
			switch strings.NewReplacer("_", "-", ".", "-").Replace(strings.ToLower(name)) {
			case "x-http-method-override", "x-http-method", "x-method-override":
				w.Header().Add("Upstream-Overrides", strings.ToUpper(values[len(values)-1]))
			case "x-forwarded-host", "x-original-host", "x-host":
				if values[0] != r.Host {
					host = values[0]
				}
			case "x-original-url", "x-rewrite-url", "script-name", "x-script-name", "x-forwarded-prefix":
				target = values[0] + target
			}
		}
		w.Header().Set("Cache-Control", "public, max-age=600")
		reading := []string{r.Method, strings.ToLower(host), url.QueryEscape(target)}
		w.Header().Set("Upstream-Saw", strings.Join(reading, " "))
	})

	// The middleware puts its own reading into the response.
	show := func(c fiber.Ctx) error {
		c.Set("Middleware-Saw", strings.Join([]string{c.Method(), c.Host(), url.QueryEscape(c.OriginalURL())}, " "))
		c.Set("Middleware-Path", c.Path())
		return c.Next()
	}

	readTimeout := "60000"
	if flag.Lookup("test.fuzz").Value.String() != "" {
		readTimeout = "1000" // generated requests can announce a body that never comes
	}
	node := startRoutes(f, upstream, gateway.Middleware{"show": show}, `
log: {access: "off"}
defaults:
  upstream: "${UPSTREAM}"
  preserve_host: true
  allow_ambiguous_path: true
  cache: {}
  middleware: [show]
routes:
  - {path: "/*", response_headers: {set: {Route: rest}}}
  - {path: "/a/*", methods: [DELETE], response_headers: {set: {Route: delete}}}
  - {path: "/*", hosts: [other], response_headers: {set: {Route: other}}}
`, "read_timeout_ms: "+readTimeout)

	// routeOf is the test's own router for these three routes.
	routeOf := func(method, host, path string) string {
		host, _, _ = strings.Cut(host, ":")
		switch {
		case strings.TrimSuffix(host, ".") == "other":
			return "other"
		case method == "DELETE" && strings.HasPrefix(path+"/", "/a/"):
			return "delete"
		}
		return "rest"
	}

	send := func(tb testing.TB, method, target, host, lines string) (*http.Response, error) {
		tb.Helper()
		conn, err := net.Dial("tcp", node.Addr)
		if err != nil {
			tb.Fatal(err)
		}
		defer conn.Close()
		_ = conn.(*net.TCPConn).SetLinger(0) // saves local ports
		_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
		fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\n%s\r\n\r\n", method, target, host, lines)
		// As if for HEAD, because only the header matters.
		return http.ReadResponse(bufio.NewReader(io.LimitReader(conn, 1<<20)), &http.Request{Method: "HEAD"})
	}

	// Rejected inputs are skipped below, so check that not all are.
	resp, err := send(f, "GET", "/a/x?first", "h", "X-Other: 1")
	if err != nil || resp.Header.Get("Upstream-Saw") == "" {
		f.Fatalf("an ordinary request got %v and %v", resp, err)
	}

	f.Fuzz(func(t *testing.T, method, target, host, lines string) {
		if strings.ContainsAny(method+target+host, " \t\r\n") || host == "" {
			return // the request would have other parts than this test believes
		}
		resp, err := send(t, method, target, host, lines)
		if err != nil || resp.Header.Get("Upstream-Saw") == "" {
			return
		}

		// The upstream agrees with the middleware, and with the method and the host that the client sent.
		path := resp.Header.Get("Middleware-Path")
		saw := resp.Header.Get("Upstream-Saw")
		if method == "HEAD" {
			saw = "HEAD" + saw[strings.Index(saw, " "):] // a stored response to GET answers it too
		}
		if middlewareSaw := resp.Header.Get("Middleware-Saw"); saw != middlewareSaw {
			t.Errorf("the upstream saw %q, and the middleware %q (%s)",
				saw, middlewareSaw, resp.Header.Get("Cache-Status"))
		}
		if want := method + " " + strings.ToLower(host) + " " + url.QueryEscape(path); !strings.HasPrefix(saw, want) {
			t.Errorf("the upstream saw %q, want it to begin with %q", saw, want)
		}

		// The path is the one that net/url finds in the client's target.
		withoutFragment, _, _ := strings.Cut(target, "#")
		if sent, err := url.ParseRequestURI(withoutFragment); err == nil {
			if decoded, _ := url.PathUnescape(path); decoded != cmp.Or(sent.Path, "/") {
				t.Errorf("the client sent the path %q, and the others saw %q", sent.Path, decoded)
			}
		}

		// Whichever method the upstream believes, it must belong to the route that the request took.
		took := resp.Header.Get("Route")
		for _, method := range append(resp.Header.Values("Upstream-Overrides"), strings.ToUpper(method)) {
			if want := routeOf(method, strings.ToLower(host), path); took != want {
				t.Errorf("the upstream can see %s %s %s, which belongs to the route %s, but the request took %s",
					method, host, path, want, took)
			}
		}
	})
}
