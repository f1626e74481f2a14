package protocols

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithHTTPPort returns a node with TLS, and the address of its plain port.
func startWithHTTPPort(t *testing.T, server ...string) (n *harness.Node, upstream *harness.Upstream, addr string) {
	t.Helper()
	port := testutil.Ports(t, 1)[0]
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "node")
	server = append(server, fmt.Sprintf("http_port: %d, tls: {cert_file: %q, key_file: %q}", port, certFile, keyFile))
	n, upstream = nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`, server...)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("X-Forwarded-Proto")) })
	return n, upstream, testutil.Loopback(port)
}

func TestHTTPPortRedirects(t *testing.T) {
	t.Parallel()
	n, _, addr := startWithHTTPPort(t)
	f := func(request string, wantStatus int, wantLocation string) {
		t.Helper()
		t.Run(testutil.CaseName(strings.ReplaceAll(request, addr, "gateway")), func(t *testing.T) {
			t.Helper()
			resp := harness.RequestRaw(t, addr, request+"\r\n\r\n")
			if got := resp.Header.Get("Location"); resp.Status != wantStatus || got != wantLocation {
				t.Errorf("%q: got %d to %q, want %d to %q", request, resp.Status, got, wantStatus, wantLocation)
			}
		})
	}
	f("GET /a%20b?c=d HTTP/1.1\r\nHost: "+addr, 308, "https://"+n.Addr+"/a%20b?c=d")
	f("POST /a HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0", 308, "https://shop.example/a") // mapped ports
	f("GET /a HTTP/1.1\r\nHost: [::1]:80", 308, "https://[::1]/a")
	f("GET /metrics HTTP/1.1\r\nHost: a", 308, "https://a/metrics")
	f("GET /.well-known/acme-challenge/x HTTP/1.1\r\nHost: a", 308, "https://a/.well-known/acme-challenge/x")
	f("GET /a HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: b", 308, "https://a/a")
	f("GET /a HTTP/1.0", 400, "")
	f("GET /health HTTP/1.1\r\nHost: a", 200, "")
	f("DELETE /health HTTP/1.1\r\nHost: a", 308, "https://a/health")
	f("GET /ready HTTP/1.1\r\nHost: a", 200, "")

	client := nodetest.HTTP2Client(t, &tls.Config{InsecureSkipVerify: true})
	if resp := nodetest.SendHTTP2(t, client, "GET", "https://"+n.Addr+"/a", nil); resp.Body != "https" {
		t.Errorf("the target of the redirect responds with %d and %q", resp.Status, resp.Body)
	}
}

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

func TestHTTPPortWithoutACertificate(t *testing.T) {
	t.Parallel()
	port := testutil.Ports(t, 1)[0]
	n, _ := nodetest.Start(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}, {path: "/api/*", upstream: "${UPSTREAM}"}]`,
		fmt.Sprintf("http_port: %d, trusted_proxies: [127.0.0.1]", port))
	addrs := map[string]string{"port": n.Addr, "http_port": testutil.Loopback(port)}
	f := func(key, path, proto, want string) {
		t.Helper()
		t.Run(testutil.CaseName(key, path, proto), func(t *testing.T) {
			t.Helper()
			resp := harness.RequestRaw(t, addrs[key], fmt.Sprintf("GET %s HTTP/1.1\r\nHost: a:%d\r\nX-Forwarded-Proto: %s\r\n\r\n", path, port, proto))
			if got := fmt.Sprint(resp.Status, resp.Header.Get("Location")); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	for key := range addrs {
		f(key, "/x", "http", "308https://a/x")
		f(key, "/api/x", "http", "308https://a/api/x")
		f(key, "/api/x", "https", "200")
		f(key, "/ready", "http", "200")
	}
	f("http_port", "/x", "", "308https://a/x")
	f("port", "/x", "", "200") // from a TCP load balancer, or from within the cluster
}

func TestHTTPPortServesTheRoutes(t *testing.T) {
	t.Parallel()
	n, _, addr := startWithHTTPPort(t, "http_redirect: false")
	got := []string{
		harness.Request(t, "GET", "http://"+addr+"/a", "").Body,
		nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, nil), "GET", "http://"+addr+"/a", nil).Body,
		nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, &tls.Config{InsecureSkipVerify: true}), "GET", "https://"+n.Addr+"/a", nil).Body,
	}
	if got := strings.Join(got, " "); got != "http http https" {
		t.Errorf("the upstream was told the schemes %s", got)
	}
}

func TestHTTPPortIsDrained(t *testing.T) {
	t.Parallel()
	n, upstream, addr := startWithHTTPPort(t, "http_redirect: false")
	stopped := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		go func() { n.Stop(); close(stopped) }()
		testutil.Eventually(t, "the port is closed", func() bool {
			conn, err := net.Dial("tcp", addr)
			return err != nil || conn.Close() != nil
		})
		fmt.Fprint(w, "done")
	})
	if resp := harness.Request(t, "GET", "http://"+addr+"/a", ""); resp.Body != "done" {
		t.Errorf("got status %d and %q", resp.Status, resp.Body)
	}
	testutil.Receive(t, "the node has stopped", stopped)
}

func TestBothPortsShareTheLimitOfConnections(t *testing.T) {
	t.Parallel()
	n, _, addr := startWithHTTPPort(t, "max_connections_per_client: 1")
	if _, err := dialTLS(t, n, &tls.Config{InsecureSkipVerify: true}); err != nil {
		t.Fatal(err)
	}
	_, r := nodetest.Dial(t, &harness.Node{Addr: addr}, "")
	if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 429 {
		t.Errorf("the second connection got %v and %v, want status 429", resp, err)
	}
}
