package protocols

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// writeCertificate writes a new key pair to node.crt and node.key, and returns the roots that clients need.
func writeCertificate(t *testing.T, dir string) *x509.CertPool {
	t.Helper()
	certFile, _ := testutil.WriteCertificate(t, dir, "node")
	text, err := os.ReadFile(certFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return roots
}

// startTLS starts a node whose data port uses TLS, with a certificate in dir.
func startTLS(t *testing.T) (n *harness.Node, upstream *harness.Upstream, roots *x509.CertPool, dir string) {
	t.Helper()
	dir = t.TempDir()
	certFile := filepath.Join(dir, "node.crt")
	keyFile := filepath.Join(dir, "node.key")
	roots = writeCertificate(t, dir)
	n, upstream = nodetest.Start(t, nodetest.StreamRoutes, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile))
	return n, upstream, roots, dir
}

func dialTLS(t *testing.T, n *harness.Node, config *tls.Config) (*tls.Conn, error) {
	t.Helper()
	config.ServerName = "127.0.0.1"
	conn, err := tls.Dial("tcp", n.Addr, config)
	if err == nil {
		t.Cleanup(func() { _ = conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
	}
	return conn, err
}

func TestTLS(t *testing.T) {
	t.Parallel()
	n, upstream, roots, dir := startTLS(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Proto") != "https" || r.Header.Get("X-Forwarded-Port") != "443" {
			t.Errorf("the upstream received %v", r.Header)
		}
	})
	get := func(conn net.Conn) {
		t.Helper()
		fmt.Fprintf(conn, "GET /open/x HTTP/1.1\r\nHost: a\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || resp.StatusCode != 200 {
			t.Fatalf("got %v, %v", resp, err)
		}
	}
	old, err := dialTLS(t, n, &tls.Config{RootCAs: roots, NextProtos: []string{"http/1.1"}})
	if err != nil {
		t.Fatal(err)
	}
	if got := old.ConnectionState().NegotiatedProtocol; got != "http/1.1" {
		t.Errorf("ALPN chose %q", got)
	}
	get(old)
	if _, err := dialTLS(t, n, &tls.Config{RootCAs: roots, MaxVersion: tls.VersionTLS11}); err == nil {
		t.Error("TLS 1.1 is accepted")
	}
	upstream.Handle(nil)
	if resp := nodetest.SendHTTP2(t, nodetest.HTTP2Client(t, &tls.Config{RootCAs: roots}), "GET", "https://"+n.Addr+"/open/x", nil); resp.Status != 200 {
		t.Errorf("over HTTP/2: got %+v", resp)
	}

	// New connections get a renewed certificate. Open ones continue.
	keyFile := filepath.Join(dir, "node.key")
	renewed := writeCertificate(t, dir)
	later := time.Now().Add(time.Minute)
	_ = os.Chtimes(keyFile, later, later)
	testutil.Eventually(t, "the new certificate is used", func() bool {
		conn, err := dialTLS(t, n, &tls.Config{RootCAs: renewed})
		if err == nil {
			get(conn)
		}
		return err == nil
	})
	get(old)
	nodetest.WaitForLog(t, n, "certificate reloaded")
}

func TestWebSocketWithTLS(t *testing.T) {
	t.Parallel()
	n, upstream, roots, _ := startTLS(t)
	upstream.Handle(acceptUpgrade(echoBytes))
	conn, err := dialTLS(t, n, &tls.Config{RootCAs: roots})
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conn, "GET /open/x%s\r\n", handshake)
	r := bufio.NewReader(conn)
	if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 101 {
		t.Fatalf("got %v, %v", resp, err)
	}
	_, _ = io.WriteString(conn, "over TLS")
	_ = conn.CloseWrite()
	if got, err := io.ReadAll(r); string(got) != "over TLS" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

// TLS sends an alert when it closes, so the gateway has something to read from a client that has gone.
func TestTLSClientDisconnectAbortsTheUpstreamRequest(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	n, upstream, roots, _ := startTLS(t)
	received, aborted := handleUntilAborted(upstream)
	conn, err := dialTLS(t, n, &tls.Config{RootCAs: roots})
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conn, "GET /open/x HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Receive(t, "the upstream receives the request", received)
	_ = conn.Close()
	testutil.Receive(t, "the upstream request is aborted", aborted)
}

// The host name that a client asks for selects the certificate.
func TestCertificateForEachHost(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "first.example")
	otherCert, otherKey := testutil.WriteCertificate(t, dir, "second.example")
	n, _ := nodetest.Start(t, nodetest.StreamRoutes, fmt.Sprintf("tls: {cert_file: %q, key_file: %q, certificates: [{cert_file: %q, key_file: %q}]}, builtin: {metrics: admin}", certFile, keyFile, otherCert, otherKey))
	for host, want := range map[string]string{
		"first.example":  "first.example",
		"second.example": "second.example",
		"third.example":  "first.example",
		"":               "first.example",
	} {
		t.Run(testutil.CaseName(host), func(t *testing.T) {
			conn, err := tls.Dial("tcp", n.Addr, &tls.Config{ServerName: host, InsecureSkipVerify: true})
			if err != nil {
				t.Fatal(err)
			}
			if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
				t.Errorf("host %q: got the certificate of %s, want that of %s", host, got, want)
			}
			_ = conn.Close()
		})
	}
	metrics := harness.ParseMetrics(n.AdminRequest("GET", "/metrics", "").Body)
	for _, domain := range []string{"first.example", "second.example"} {
		if got := metrics.Sum("gateway_certificate_expiry_timestamp_seconds", "domain=\""+domain+"\""); got < float64(time.Now().Unix()) {
			t.Errorf("the certificate of %s expires at %g, which is in the past", domain, got)
		}
	}
}

// A route can require a client certificate. Its name is the user.
func TestClientCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
	clientCert, clientKey := testutil.WriteCertificate(t, dir, "billing")
	strangerCert, strangerKey := testutil.WriteCertificate(t, dir, "stranger")
	const routes = `
routes:
  - {path: "/machines/*", upstream: "${UPSTREAM}", auth_required: true, issuers: [client_certificates]}
  - {path: "/all/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/open/*", upstream: "${UPSTREAM}"}
`
	settings := fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, clientCert)
	n, _ := nodetest.Start(t, routes, settings)
	client := func(files ...string) *http.Client {
		config := &tls.Config{InsecureSkipVerify: true}
		if len(files) > 0 {
			pair, err := tls.LoadX509KeyPair(files[0], files[1])
			if err != nil {
				t.Fatal(err)
			}
			// By default, the client sends only certificates from CAs that the server names.
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
		}
		return nodetest.HTTP2Client(t, config)
	}
	f := func(what string, c *http.Client, path string, status int, user string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(what, path), func(t *testing.T) {
			t.Helper()
			resp := nodetest.SendHTTP2(t, c, "GET", "https://"+n.Addr+path, nil, headers...)
			if resp.Status != status || (status == 200 && http.Header(nodetest.Received(t, resp).Headers).Get("X-User-Id") != user) {
				t.Errorf("%s on %s: got %d %s, want %d and user %q", what, path, resp.Status, resp.Body, status, user)
			}
		})
	}
	token := []string{"Authorization", "Bearer " + harness.Token(t, "alice")}
	machine := client(clientCert, clientKey)
	person := client()
	f("a certificate", machine, "/machines/1", 200, "cert:billing")
	f("a certificate", machine, "/all/1", 200, "cert:billing")
	f("a certificate", machine, "/open/1", 200, "")
	f("a certificate and a token", machine, "/all/1", 200, "alice", token...)
	f("nothing", person, "/machines/1", 401, "")
	f("nothing", person, "/open/1", 200, "")
	f("a token", person, "/machines/1", 403, "", token...)
	if _, err := client(strangerCert, strangerKey).Get("https://" + n.Addr + "/open/1"); err == nil {
		t.Error("a certificate from another CA is accepted")
	}
	nodetest.WaitForLog(t, n, `"error":"bad-request: tls: failed to verify certificate`)

	pair, err := tls.LoadX509KeyPair(clientCert, clientKey)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := dialTLS(t, n, &tls.Config{
		InsecureSkipVerify: true,
		Certificates:       []tls.Certificate{pair},
		NextProtos:         []string{"http/1.1"},
	})
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conn, "GET /machines/1 HTTP/1.1\r\nHost: a\r\n\r\n")
	if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || resp.StatusCode != 200 {
		t.Errorf("over HTTP/1.1: got %v, %v", resp, err)
	}

	behindProxy, _ := nodetest.Start(t, routes, settings+", trusted_proxies: [127.0.0.1]")
	if resp := nodetest.SendHTTP2(t, machine, "GET", "https://"+behindProxy.Addr+"/all/1", nil); resp.Status != 401 {
		t.Errorf("the certificate of a trusted proxy: got status %d, want 401", resp.Status)
	}
}

// An operator replaces the certificate authority of the clients, and sends SIGHUP.
func TestReloadReadsClientCAFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
	newClient := func() *http.Client { // its certificate overwrites the CA file
		pair, err := tls.LoadX509KeyPair(testutil.WriteCertificate(t, dir, "billing"))
		if err != nil {
			t.Fatal(err)
		}
		return &http.Client{
			Timeout: testutil.Timeout,
			Transport: &http.Transport{
				DisableKeepAlives: true,
				TLSClientConfig: &tls.Config{
					InsecureSkipVerify:   true,
					ClientSessionCache:   tls.NewLRUClientSessionCache(1),
					GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
				},
			},
		}
	}
	old := newClient()
	n, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", auth_required: true}]`,
		fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, filepath.Join(dir, "billing.crt")))
	get := func(c *http.Client) (isAccepted, isResumed bool) {
		resp, err := c.Get("https://" + n.Addr + "/a")
		if err != nil {
			return false, false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusOK, resp.TLS.DidResume
	}
	get(old)
	if isAccepted, isResumed := get(old); !isAccepted || !isResumed {
		t.Fatalf("before the reload: accepted %t, resumed %t", isAccepted, isResumed)
	}
	current := newClient()
	if err := n.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	if isAccepted, _ := get(current); !isAccepted {
		t.Error("the new certificate authority is not trusted")
	}
	if isAccepted, _ := get(old); isAccepted {
		t.Error("the old certificate authority is still trusted")
	}
}

func TestOpenConnectionLosesItsUserWithItsClientCA(t *testing.T) {
	t.Parallel()
	for _, protocol := range []string{"HTTP/1.1", "HTTP/2.0"} {
		t.Run(protocol, func(t *testing.T) {
			dir := t.TempDir()
			certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
			caFile, clientKeyFile := testutil.WriteCertificate(t, dir, "billing")
			n, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}", auth_required: true}]`,
				fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, caFile))

			pair, err := tls.LoadX509KeyPair(caFile, clientKeyFile)
			if err != nil {
				t.Fatal(err)
			}
			client := &http.Client{
				Timeout: testutil.Timeout,
				Transport: &http.Transport{
					ForceAttemptHTTP2: protocol == "HTTP/2.0",
					TLSClientConfig:   &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}},
				},
			}
			defer client.CloseIdleConnections()

			reloadAndExpect := func(when string, want int) {
				t.Helper()
				if err := n.Gateway.Reload(); err != nil {
					t.Fatal(err)
				}

				resp, err := client.Head("https://" + n.Addr + "/a")
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				if resp.StatusCode != want || resp.Proto != protocol {
					t.Errorf("%s: got status %d over %s, want %d", when, resp.StatusCode, resp.Proto, want)
				}
			}
			reloadAndExpect("on a new connection", 200)
			reloadAndExpect("with the same certificate authority", 200)

			testutil.WriteCertificate(t, dir, "billing") // overwrites caFile
			reloadAndExpect("with another certificate authority", 401)
		})
	}
}
