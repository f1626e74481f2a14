package protocols

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/pires/go-proxyproto"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// proxyHeader is what a TCP load balancer sends before the bytes of a client.
func proxyHeader(t *testing.T, version byte, client string) string {
	t.Helper()
	source, err := net.ResolveTCPAddr("tcp", client)
	if err != nil {
		t.Fatal(err)
	}
	text, err := proxyproto.HeaderProxyFromAddrs(version, source, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80}).Format()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// clientOf sends a header and a request over a connection, and returns the client address that the upstream receives.
// The request has a different address in X-Forwarded-For.
func clientOf(t *testing.T, conn net.Conn, text string) string {
	t.Helper()
	if _, err := io.WriteString(conn, text+"GET /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Forwarded-For: 198.51.100.9\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	response, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	_, client, _ := strings.Cut(string(response), "client=")
	return client
}

func TestProxyProtocol(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "client="+r.Header.Get("X-Real-IP"))
	})
	start := func(server string) *harness.Node {
		return harness.Start(t, harness.Config{Server: "drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000, " + server, Routes: []string{`path: "/x", upstream: "` + upstream.URL + `"`}}.YAML())
	}
	clear := start("proxy_protocol: true, trusted_proxies: [127.0.0.1], max_connections_per_client: 1")
	f := func(header, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			conn, _ := nodetest.Dial(t, clear.For(t), "")
			if got := clientOf(t, conn, header); got != want {
				t.Errorf("%.20q: the client is %q, want %q", header, got, want)
			}
		})
	}
	f(proxyHeader(t, 1, "203.0.113.5:4711"), "203.0.113.5") // each address only once, because of the limit
	f(proxyHeader(t, 2, "203.0.113.6:4711"), "203.0.113.6")
	f(proxyHeader(t, 2, "[2001:db8::7]:4711"), "2001:db8::7")
	f("", "198.51.100.9") // a proxy for HTTP
	const unknown, version2 = "PROXY UNKNOWN\r\n", "\r\n\r\n\x00\r\nQUIT\n"
	f(unknown, "127.0.0.1")
	f(version2+"\x20\x00\x00\x00", "127.0.0.1")                             // LOCAL
	f(version2+"\x21\x31\x00\xd8"+strings.Repeat("\x00", 216), "127.0.0.1") // AF_UNIX
	f("PROXY TCP6 2001:db8::7 192.0.2.1 4711 80\r\n", "2001:db8::7")        // as nginx sends it
	f("PROXY TCP4 nonsense\r\n", "")

	http2 := nodetest.HTTP2Client(t, nil)
	http2.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
		conn, _ := nodetest.Dial(t, clear, unknown)
		return conn, nil
	}
	if got := nodetest.SendHTTP2(t, http2, "GET", clear.URL("/x"), nil, "X-Forwarded-For", "198.51.100.9").Body; got != "client=127.0.0.1" {
		t.Errorf("over HTTP/2, the upstream receives %s", got)
	}

	// The connections are counted for the client, not for the load balancer.
	_, first := nodetest.Dial(t, clear, proxyHeader(t, 1, "203.0.113.7:1")+"GET /x HTTP/1.1\r\nHost: a\r\n\r\n")
	if resp, err := http.ReadResponse(first, nil); err != nil || resp.StatusCode != 200 {
		t.Fatalf("got %v, %v", resp, err)
	}
	f(proxyHeader(t, 1, "203.0.113.7:2"), "")
	f(proxyHeader(t, 1, "203.0.113.8:2"), "203.0.113.8")

	secure := start("proxy_protocol: true, trusted_proxies: [127.0.0.1], tls: {cert_file: " + certFile + ", key_file: " + keyFile + "}")
	conn, _ := nodetest.Dial(t, secure, proxyHeader(t, 2, "203.0.113.7:4711"))
	if got := clientOf(t, tls.Client(conn, &tls.Config{InsecureSkipVerify: true}), ""); got != "203.0.113.7" {
		t.Errorf("with TLS, the client is %q", got)
	}

	// An untrusted peer must not be able to spoof its address.
	untrusted := start("proxy_protocol: true, trusted_proxies: [192.0.2.1]")
	conn, _ = nodetest.Dial(t, untrusted, "")
	if got := clientOf(t, conn, proxyHeader(t, 1, "203.0.113.7:4711")); got != "" {
		t.Errorf("a client has chosen the address %s", got)
	}
}
