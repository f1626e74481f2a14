package protocols

import (
	"context"
	"crypto/tls"
	"fmt"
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

// proxyHeader returns what a TCP load balancer sends before the bytes of a client, in version 1 or 2 of the protocol.
func proxyHeader(t *testing.T, version byte, client string) string {
	t.Helper()
	source, err := net.ResolveTCPAddr("tcp", client)
	if err != nil {
		t.Fatal(err)
	}

	destination := &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80}
	text, err := proxyproto.HeaderProxyFromAddrs(version, source, destination).Format()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// startWithProxyProtocol starts a node with proxy_protocol and further keys in its server section. Its upstream
// responds with "client=" and the address that it is told.
func startWithProxyProtocol(t *testing.T, server ...string) *harness.Node {
	t.Helper()
	server = append(server, "proxy_protocol: true")
	node, upstream := nodetest.Start(t, `routes: [{path: /x, upstream: "${UPSTREAM}"}]`, server...)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "client="+r.Header.Get("X-Real-IP"))
	})
	return node
}

const (
	forwardedFor = "198.51.100.9" // the X-Forwarded-For of each request
	notServed    = ""             // instead of a client's address
)

// expectClient sends a PROXY header, if there is one, and a request. It checks the client's address at the upstream.
func expectClient(t *testing.T, conn net.Conn, header, want string) {
	t.Helper()
	const request = "GET /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Forwarded-For: " + forwardedFor + "\r\n\r\n"
	if _, err := io.WriteString(conn, header+request); err != nil {
		t.Fatal(err)
	}
	response, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}

	if _, got, _ := strings.Cut(string(response), "client="); got != want {
		t.Errorf("after %.20q, the client is %q, want %q", header, got, want)
	}
}

// A TCP load balancer does not look at HTTP, so after a PROXY header, X-Forwarded-For is whatever the client has sent.
func TestProxyHeaderNamesTheClient(t *testing.T) {
	t.Parallel()
	node := startWithProxyProtocol(t, "trusted_proxies: [127.0.0.1]")
	const (
		loadBalancer = "127.0.0.1"
		signature    = "\r\n\r\n\x00\r\nQUIT\n" // begins a header of version 2
	)

	tests := []struct{ name, header, wantClient string }{
		{"version 1", proxyHeader(t, 1, "203.0.113.5:4711"), "203.0.113.5"},
		{"version 2", proxyHeader(t, 2, "203.0.113.6:4711"), "203.0.113.6"},
		{"IPv6", proxyHeader(t, 2, "[2001:db8::7]:4711"), "2001:db8::7"},
		{"IPv6 to IPv4, as nginx sends it", "PROXY TCP6 2001:db8::7 192.0.2.1 4711 80\r\n", "2001:db8::7"},
		{"no header, from a proxy for HTTP", "", forwardedFor},
		// These three headers are valid, but name no IP address. So the client is the peer of the connection.
		// After the signature come the version and command, the address family, and the length of the rest.
		{"UNKNOWN", "PROXY UNKNOWN\r\n", loadBalancer},
		{"LOCAL", signature + "\x20\x00\x00\x00", loadBalancer},
		{"AF_UNIX", signature + "\x21\x31\x00\xd8" + strings.Repeat("\x00", 216), loadBalancer},
		{"invalid", "PROXY TCP4 nonsense\r\n", notServed},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			conn, _ := nodetest.Dial(t, node, "")

			expectClient(t, conn, test.header, test.wantClient)
		})
	}

	t.Run("UNKNOWN over HTTP2", func(t *testing.T) {
		// The connection and its request would count as two, but a trusted load balancer has no such limit.
		node := startWithProxyProtocol(t, "trusted_proxies: [127.0.0.1]", "max_connections_per_client: 1")
		client := h2cClient(t)
		client.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
			conn, _ := nodetest.Dial(t, node, "PROXY UNKNOWN\r\n")
			return conn, nil
		}

		resp := getOverHTTP2(t, client, node.URL("/x"), "X-Forwarded-For", forwardedFor)

		if want := "client=" + loadBalancer; resp.Body != want {
			t.Errorf("got %q, want %q", resp.Body, want)
		}
	})
}

func TestConnectionsCountForTheClientInTheProxyHeader(t *testing.T) {
	t.Parallel()
	node := startWithProxyProtocol(t, "trusted_proxies: [127.0.0.1]", "max_connections_per_client: 1")
	_, r := nodetest.Dial(t, node, proxyHeader(t, 1, "203.0.113.7:1")+"GET /x HTTP/1.1\r\nHost: a\r\n\r\n")
	expectResponse(t, r, 200) // the connection stays open

	// All connections come from 127.0.0.1. Only the address in the header counts, without its port.
	sameClient, _ := nodetest.Dial(t, node, "")
	expectClient(t, sameClient, proxyHeader(t, 1, "203.0.113.7:2"), notServed)

	otherClient, _ := nodetest.Dial(t, node, "")
	expectClient(t, otherClient, proxyHeader(t, 1, "203.0.113.8:2"), "203.0.113.8")
}

func TestProxyHeaderComesBeforeTheTLSHandshake(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	node := startWithProxyProtocol(t, "trusted_proxies: [127.0.0.1]",
		fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile))

	socket, _ := nodetest.Dial(t, node, proxyHeader(t, 2, "203.0.113.7:4711"))
	conn := tls.Client(socket, &tls.Config{InsecureSkipVerify: true})

	const noSecondHeader = ""
	expectClient(t, conn, noSecondHeader, "203.0.113.7")
}

// Otherwise, anybody could choose their address.
func TestProxyHeaderOfAnUntrustedPeerIsRejected(t *testing.T) {
	t.Parallel()
	node := startWithProxyProtocol(t, "trusted_proxies: [192.0.2.1]")

	conn, _ := nodetest.Dial(t, node, "") // from 127.0.0.1

	expectClient(t, conn, proxyHeader(t, 1, "203.0.113.7:4711"), notServed)
}

func TestUnexpectedProxyHeaderNamesTheSetting(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "node")
	nodeTLS := fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile)

	tests := []struct {
		name    string
		version byte
		server  []string
	}{
		{"version 1", 1, nil},
		{"version 2", 2, nil},
		{"version 1 on a port with TLS", 1, []string{nodeTLS}},
		{"version 2 on a port with TLS", 2, []string{nodeTLS}},
		{"an untrusted sender", 2, []string{"proxy_protocol: true, trusted_proxies: [192.0.2.1]"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node, _ := nodetest.Start(t, "routes: []", test.server...)
			header := proxyHeader(t, test.version, "203.0.113.7:4711")

			nodetest.Dial(t, node, header+"GET / HTTP/1.1\r\nHost: a\r\n\r\n")

			line := nodetest.WaitForLog(t, node, "bad-request")
			expectInLine(t, line, "server.proxy_protocol", "server.trusted_proxies")
		})
	}
}
