package protocols

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithHTTPPort returns a node with TLS, and the address of its plain port. The upstream responds with the
// X-Forwarded-Proto that it gets.
func startWithHTTPPort(t *testing.T, server ...string) (node *harness.Node, upstream *harness.Upstream, addr string) {
	t.Helper()
	port := testutil.Ports(t, 1)[0]
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "node")
	server = append(server, fmt.Sprintf("http_port: %d, tls: {cert_file: %q, key_file: %q}", port, certFile, keyFile))

	node, upstream = nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`, server...)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("X-Forwarded-Proto")) })
	return node, upstream, testutil.Loopback(port)
}

// expectRedirect checks that a response is a 308 to this URL.
func expectRedirect(t *testing.T, resp harness.Response, want string) {
	t.Helper()
	if got := resp.Header.Get("Location"); resp.Status != 308 || got != want {
		t.Errorf("got %d to %q, want 308 to %q", resp.Status, got, want)
	}
}

// expectNoRedirect checks that a response has this status, and no Location.
func expectNoRedirect(t *testing.T, resp harness.Response, wantStatus int) {
	t.Helper()
	if location := resp.Header.Get("Location"); resp.Status != wantStatus || location != "" {
		t.Errorf("got %d to %q, want %d without a Location", resp.Status, location, wantStatus)
	}
}

// The plain port redirects everything but the probes to https.
func TestHTTPPortRedirects(t *testing.T) {
	t.Parallel()
	node, _, plainAddr := startWithHTTPPort(t)
	send := func(header string) harness.Response { return harness.RequestRaw(t, plainAddr, header+"\r\n\r\n") }

	// The URL names the TLS port only if the request has named the plain one. Otherwise, the ports are mapped.
	expectRedirect(t, send("GET /a%20b?c=d HTTP/1.1\r\nHost: "+plainAddr), "https://"+node.Addr+"/a%20b?c=d")
	expectRedirect(t, send("POST /a HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0"), "https://shop.example/a")
	expectRedirect(t, send("GET /a HTTP/1.1\r\nHost: [::1]:80"), "https://[::1]/a")
	expectNoRedirect(t, send("GET /a HTTP/1.0"), 400) // without a Host, there is no URL

	// An untrusted client cannot choose the scheme or the host.
	expectRedirect(t, send("GET /a HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: b"),
		"https://a/a")

	// Of the gateway's own endpoints, only the probes are served.
	expectNoRedirect(t, send("GET /health HTTP/1.1\r\nHost: a"), 200)
	expectNoRedirect(t, send("GET /ready HTTP/1.1\r\nHost: a"), 200)
	expectRedirect(t, send("DELETE /health HTTP/1.1\r\nHost: a"), "https://a/health")
	expectRedirect(t, send("GET /metrics HTTP/1.1\r\nHost: a"), "https://a/metrics")
	// Without ACME, this path is nothing special.
	expectRedirect(t, send("GET /.well-known/acme-challenge/x HTTP/1.1\r\nHost: a"),
		"https://a/.well-known/acme-challenge/x")

	// The TLS port serves the route, whose upstream responds with the scheme that it is told.
	client := nodetest.HTTP2Client(t, &tls.Config{InsecureSkipVerify: true})
	if resp := getOverHTTP2(t, client, "https://"+node.Addr+"/a"); resp.Body != "https" {
		t.Errorf("the target of the redirect responds with %d and %q, want the scheme https", resp.Status, resp.Body)
	}
}

// A redirect of a request that has come over TLS would be an endless loop.
func TestHTTPPortBehindALoadBalancerThatTerminatesTLS(t *testing.T) {
	t.Parallel()
	_, _, addr := startWithHTTPPort(t, "trusted_proxies: [127.0.0.1]")

	for scheme, want := range map[string]int{"https": 200, "wss": 200, "http": 308} {
		t.Run(scheme, func(t *testing.T) {
			resp := harness.Request(t, "GET", "http://"+addr+"/a", "", "X-Forwarded-Proto", scheme)
			if resp.Status != want {
				t.Errorf("%s: got status %d, want %d", scheme, resp.Status, want)
			}
		})
	}
}

// A load balancer in front terminates TLS, so both ports are plain. A request is redirected if X-Forwarded-Proto says
// that its client has used http.
func TestHTTPPortWithoutACertificate(t *testing.T) {
	t.Parallel()
	httpPort := testutil.Ports(t, 1)[0]
	node, _ := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/api/*", upstream: "${UPSTREAM}"}
`, fmt.Sprint("http_port: ", httpPort), "trusted_proxies: [127.0.0.1]")
	httpAddr := testutil.Loopback(httpPort)
	get := func(addr, path, proto string) harness.Response {
		const format = "GET %s HTTP/1.1\r\nHost: a:%d\r\nX-Forwarded-Proto: %s\r\n\r\n"
		return harness.RequestRaw(t, addr, fmt.Sprintf(format, path, httpPort, proto))
	}

	// Every route is redirected, but no probe. The URL loses the plain port that Host names.
	for key, addr := range map[string]string{"port": node.Addr, "http_port": httpAddr} {
		t.Run(key, func(t *testing.T) {
			expectRedirect(t, get(addr, "/x", "http"), "https://a/x")
			expectRedirect(t, get(addr, "/api/x", "http"), "https://a/api/x")
			expectNoRedirect(t, get(addr, "/api/x", "https"), 200)
			expectNoRedirect(t, get(addr, "/ready", "http"), 200)
		})
	}

	// Without a scheme in the header, the port decides. Requests to the main port then come from a TCP load balancer,
	// or from within the cluster.
	expectRedirect(t, get(httpAddr, "/x", ""), "https://a/x")
	expectNoRedirect(t, get(node.Addr, "/x", ""), 200)
}

func TestHTTPPortServesTheRoutes(t *testing.T) {
	t.Parallel()
	node, _, plainAddr := startWithHTTPPort(t, "http_redirect: false")
	tlsClient := nodetest.HTTP2Client(t, &tls.Config{InsecureSkipVerify: true})

	schemes := []string{
		harness.Request(t, "GET", "http://"+plainAddr+"/a", "").Body,
		getOverHTTP2(t, h2cClient(t), "http://"+plainAddr+"/a").Body,
		getOverHTTP2(t, tlsClient, "https://"+node.Addr+"/a").Body,
	}

	if want := []string{"http", "http", "https"}; !slices.Equal(schemes, want) {
		t.Errorf("the upstream was told the schemes %q, want %q", schemes, want)
	}
}

// A request on the plain port gets its response, even if the node stops meanwhile.
func TestHTTPPortIsDrained(t *testing.T) {
	t.Parallel()
	node, upstream, plainAddr := startWithHTTPPort(t, "http_redirect: false")

	// The upstream stops the node, and responds only when the port is closed.
	stopped := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		go func() {
			node.Stop()
			close(stopped)
		}()
		testutil.Eventually(t, "the port is closed", func() bool {
			conn, err := net.Dial("tcp", plainAddr)
			return err != nil || conn.Close() != nil
		})
		fmt.Fprint(w, "done")
	})

	resp := harness.Request(t, "GET", "http://"+plainAddr+"/a", "")

	if resp.Body != "done" {
		t.Errorf("got status %d and %q, want the upstream's response", resp.Status, resp.Body)
	}
	testutil.Receive(t, "the node has stopped", stopped)
}

// The only connection that the client may have is open on the TLS port, so the plain port rejects the next.
func TestBothPortsShareTheLimitOfConnections(t *testing.T) {
	t.Parallel()
	node, _, plainAddr := startWithHTTPPort(t, "max_connections_per_client: 1")
	dialTLS(t, node, &tls.Config{InsecureSkipVerify: true}) // stays open

	_, r := nodetest.Dial(t, &harness.Node{Addr: plainAddr}, "")

	expectResponse(t, r, 429)
}
