package protocols

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startTwoSites serves the sites shop and blog on one address, each with its own certificate. Every response has the
// header Handshake, such as "ann at shop", with the client certificate and the name in SNI of its connection. onRequest
// gets that text too.
//
// env has ADDR, and DIR with the certificates of the sites and of the clients ann and bob.
func startTwoSites(t *testing.T, onRequest func(r *http.Request, handshake string)) (env []string) {
	t.Helper()
	dir := t.TempDir()
	testutil.WriteCertificate(t, dir, "ann")
	testutil.WriteCertificate(t, dir, "bob")
	shop := testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, dir, "shop")))
	blog := testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, dir, "blog")))

	server := httptest.NewTestServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client := "nobody"
		if len(r.TLS.PeerCertificates) > 0 {
			client = r.TLS.PeerCertificates[0].Subject.CommonName
		}
		handshake := client + " at " + r.TLS.ServerName
		onRequest(r, handshake)

		w.Header().Set("Handshake", handshake)
		w.Header().Set("Cache-Control", "max-age=3600")
		if r.Header.Get("Upgrade") == "websocket" {
			w.Header().Set("Connection", "Upgrade")
			w.Header().Set("Upgrade", "websocket")
			w.WriteHeader(http.StatusSwitchingProtocols)
		}
	}))
	server.TLS = &tls.Config{
		Certificates: []tls.Certificate{shop, blog},
		ClientAuth:   tls.RequestClientCert,
		NextProtos:   []string{"h2", "http/1.1"},
	}
	server.EnableHTTP2 = true
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()

	return []string{"ADDR=" + server.Listener.Addr().String(), "DIR=" + dir}
}

func ignoreRequest(*http.Request, string) {}

// tlsSettings has YAML anchors with values for upstream_tls.
const tlsSettings = `
x-shop: &shop {server_name: shop, ca_file: "${DIR}/shop.crt"}
x-blog: &blog {server_name: blog, ca_file: "${DIR}/blog.crt"}
x-ann: &ann {<<: *shop, cert_file: "${DIR}/ann.crt", key_file: "${DIR}/ann.key"}
x-bob: &bob {<<: *shop, cert_file: "${DIR}/bob.crt", key_file: "${DIR}/bob.key"}
x-patient: &patient {connect_timeout_ms: 60000, idle_timeout_ms: 60000}
`

func expectHandshake(t *testing.T, resp harness.Response, want string) {
	t.Helper()
	if got := resp.Header.Get("Handshake"); got != want {
		t.Errorf("got %d from the connection of %q, want %q", resp.Status, got, want)
	}
}

func TestRoutesToOneUpstreamUseTheirOwnTLSSettings(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"https", "h2"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			env := append(startTwoSites(t, ignoreRequest), "SCHEME="+scheme)
			node := harness.Start(t, nodetest.ConfigFile(tlsSettings+`
defaults: {upstream: "${SCHEME}://${ADDR}", connections: *patient}
routes:
  - {path: /ann, upstream_tls: *ann}
  - {path: /bob, upstream_tls: *bob}
  - {path: /shop, upstream_tls: *shop}
  - {path: /blog, upstream_tls: *blog}
  - {path: /system-roots}
`), env...)

			for range 2 { // the second time, all routes have left idle connections
				expectHandshake(t, node.Get("/ann"), "ann at shop")
				expectHandshake(t, node.Get("/bob"), "bob at shop")
				expectHandshake(t, node.Get("/shop"), "nobody at shop")
				expectHandshake(t, node.Get("/blog"), "nobody at blog")
				node.Get("/system-roots").CheckStatus(t, "the route that trusts neither site", 502)
			}

			// A duplicate series would fail the scrape.
			metrics := node.MetricsPage().Body
			if got := strings.Count(metrics, "\ngateway_breaker_state{"); got != 1 {
				t.Errorf("the metrics have %d breakers, want 1 for the address", got)
			}
		})
	}
}

func TestWebSocketUsesTheTLSSettingsOfItsRoute(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, nodetest.ConfigFile(tlsSettings+`
defaults: {upstream: "https://${ADDR}", connections: *patient}
routes:
  - {path: /ann, upstream_tls: *ann}
  - {path: /bob, upstream_tls: *bob}
`), startTwoSites(t, ignoreRequest)...)
	expectHandshake(t, node.Get("/ann"), "ann at shop") // leaves an idle connection

	_, r := nodetest.Dial(t, node, "GET /bob HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")

	expectHeaders(t, expectResponse(t, r, 101).Header, map[string]string{"Handshake": "bob at shop"})
}

func TestHealthCheckUsesTheTLSSettingsOfTheRouteThatHasIt(t *testing.T) {
	t.Parallel()
	checks := make(chan string, 1)
	env := startTwoSites(t, func(_ *http.Request, handshake string) { checks <- handshake })

	harness.Start(t, nodetest.ConfigFile(tlsSettings+`
defaults: {upstream: "https://${ADDR}", connections: *patient}
routes:
  - {path: /ann, upstream_tls: *ann}
  - {path: /bob, upstream_tls: *bob, health_check: {path: /health, interval_ms: 3600000, timeout_ms: 60000}}
`), env...)

	if got, want := <-checks, "bob at shop"; got != want {
		t.Errorf("the check came from %q, want %q", got, want)
	}
}

// An authorization service is verified with the system's roots, which do not have the certificates of the sites.
func TestAuthorizationServiceDoesNotUseTheConnectionOfARoute(t *testing.T) {
	t.Parallel()
	env := startTwoSites(t, func(r *http.Request, handshake string) {
		if r.URL.Path == "/auth" {
			t.Errorf("the service was called on the connection of %q", handshake)
		}
	})
	node := harness.Start(t, nodetest.ConfigFile(tlsSettings+`
defaults: {upstream: "https://${ADDR}", connections: *patient}
routes:
  - {path: /ann, upstream_tls: *ann}
  - {path: /bob, upstream_tls: *bob, forward_auth: {url: "https://${ADDR}/auth", timeout_ms: 60000}}
`), env...)
	expectHandshake(t, node.Get("/ann"), "ann at shop") // leaves an idle connection

	node.Get("/bob").CheckStatus(t, "the request that needs the service", 503)
}

// Both routes have the same URL, so only the route and its settings keep their stored responses apart.
func TestSwappedTLSSettingsReuseNeitherConnectionsNorResponses(t *testing.T) {
	t.Parallel()
	configWith := func(usual, beta string) string {
		return nodetest.ConfigFile(tlsSettings + fmt.Sprintf(`
defaults: {upstream: "https://${ADDR}", connections: *patient, cache: {}}
routes:
  - {path: /page, upstream_tls: %s}
  - {path: /page, headers: {X-Beta: "1"}, upstream_tls: %s}
`, usual, beta))
	}
	node := harness.Start(t, configWith("*ann", "*bob"), startTwoSites(t, ignoreRequest)...)
	expectHandshake(t, node.Get("/page"), "ann at shop")
	expectHandshake(t, node.Get("/page", "X-Beta", "1"), "bob at shop")

	nodetest.Reload(t, node, configWith("*bob", "*ann"))

	expectHandshake(t, node.Get("/page"), "bob at shop")
	expectHandshake(t, node.Get("/page", "X-Beta", "1"), "ann at shop")
}
