package protocols

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"github.com/pires/go-proxyproto"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These are values of the TLS field (PP2_TYPE_SSL) of a PROXY header. Each has a byte of flags, four bytes that are
// zero if a client certificate was verified, and then subfields with a type and a length.
const (
	tlsVersion = "\x21\x00\x07TLSv1.3"

	withTLS         = "\x01" + "\x00\x00\x00\x01" + tlsVersion
	withoutTLS      = "\x00" + "\x00\x00\x00\x01"
	withCertificate = "\x07" + "\x00\x00\x00\x00" + tlsVersion + "\x22\x00\x07billing"
	cutInSubfield   = "\x01" + "\x00\x00\x00\x01" + "\x21\x00\x07TLS"
	cutAfterFlags   = "\x01"
)

const (
	// behindBalancer trusts the load balancer, which connects from 127.0.0.1, and an HTTP proxy in front of it.
	behindBalancer = "proxy_protocol: true, trusted_proxies: [127.0.0.1, " + trustedProxy + "]"
	trustedProxy   = "10.0.0.5"
	visitor        = "203.0.113.7"
)

// proxyHeaderWithTLSField returns a PROXY header of version 2 for a client's IP address.
func proxyHeaderWithTLSField(t *testing.T, client, field string) string {
	t.Helper()
	source := &net.TCPAddr{IP: net.ParseIP(client), Port: 4711}
	destination := &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 443}

	header := proxyproto.HeaderProxyFromAddrs(2, source, destination)
	if err := header.SetTLVs([]proxyproto.TLV{{Type: proxyproto.PP2_TYPE_SSL, Value: []byte(field)}}); err != nil {
		t.Fatal(err)
	}
	return string(testutil.Must(header.Format()))
}

// balancedClient returns a client whose connections all go to addr, and begin with a PROXY header. It follows no
// redirects.
func balancedClient(t *testing.T, addr, header string) (*http.Client, *http.Transport) {
	t.Helper()
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			if err == nil {
				_, err = io.WriteString(conn, header)
			}
			return conn, err
		},
	}
	t.Cleanup(transport.CloseIdleConnections)

	keepRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &http.Client{Transport: transport, CheckRedirect: keepRedirect}, transport
}

// getWith sends a GET request. headers alternate between names and values.
func getWith(t *testing.T, client *http.Client, url string, headers ...string) harness.Response {
	t.Helper()
	req := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}

	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	body := testutil.Must(io.ReadAll(resp.Body))
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: string(body)}
}

func TestTLSFieldOfProxyHeaderSetsTheScheme(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: /x, respond: {body: "{scheme}"}}]`, behindBalancer)

	// After the signature come the command LOCAL, no address family, the length of the rest, and the TLS field.
	const local = "\r\n\r\n\x00\r\nQUIT\n" + "\x20\x00\x00\x12" + "\x20\x00\x0f" + withTLS

	tests := []struct {
		name           string
		header         string
		forwardedProto string
		want           string
	}{
		{name: "TLS", header: proxyHeaderWithTLSField(t, visitor, withTLS), want: "https"},
		{name: "no TLS", header: proxyHeaderWithTLSField(t, visitor, withoutTLS), want: "http"},
		{name: "no field", header: proxyHeader(t, 2, visitor+":4711"), want: "http"},
		{name: "a field that is too short", header: proxyHeaderWithTLSField(t, visitor, cutAfterFlags), want: "http"},
		{name: "a subfield that is cut off", header: proxyHeaderWithTLSField(t, visitor, cutInSubfield), want: "http"},
		{name: "the fields of LOCAL are discarded", header: local, want: "http"},
		{
			name:           "a client cannot claim https",
			header:         proxyHeaderWithTLSField(t, visitor, withoutTLS),
			forwardedProto: "https",
			want:           "http",
		},
		{
			name:           "a client cannot claim http",
			header:         proxyHeaderWithTLSField(t, visitor, withTLS),
			forwardedProto: "http",
			want:           "https",
		},
		{
			name:           "a trusted proxy uses TLS for a client that does not",
			header:         proxyHeaderWithTLSField(t, trustedProxy, withTLS),
			forwardedProto: "http",
			want:           "http",
		},
		{
			name:           "a trusted proxy has terminated TLS itself",
			header:         proxyHeaderWithTLSField(t, trustedProxy, withoutTLS),
			forwardedProto: "https",
			want:           "https",
		},
		{
			name:   "a trusted proxy names no scheme",
			header: proxyHeaderWithTLSField(t, trustedProxy, withTLS),
			want:   "https",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			client, _ := balancedClient(t, node.Addr, test.header)

			resp := getWith(t, client, "http://shop.example/x", "X-Forwarded-Proto", test.forwardedProto)

			if resp.Body != test.want {
				t.Errorf("got %d %q, want %q", resp.Status, resp.Body, test.want)
			}
		})
	}
}

// The upstream redirects to https as Django does with SECURE_SSL_REDIRECT, and so does http_port.
func TestBalancerThatTerminatesTLSCausesNoRedirectLoop(t *testing.T) {
	t.Parallel()
	authURL := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Proto") != "https" {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	httpPort := testutil.Ports(t, 1)[0]
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /open, upstream: "${UPSTREAM}"}
  - {path: /protected, upstream: "${UPSTREAM}", forward_auth: {url: "`+authURL+`", timeout_ms: 60000}}
`, behindBalancer, fmt.Sprintf("http_port: %d", httpPort))
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Forwarded-Proto") != "https" {
			http.Redirect(w, r, "https://shop.example"+r.URL.Path, http.StatusMovedPermanently)
			return
		}
		fmt.Fprint(w, "port "+r.Header.Get("X-Forwarded-Port"))
	})

	tests := []struct {
		name    string
		addr    string
		isHTTP2 bool
	}{
		{"HTTP1 on port", node.Addr, false},
		{"HTTP2 on port", node.Addr, true},
		{"HTTP1 on http_port", testutil.Loopback(httpPort), false},
		{"HTTP2 on http_port", testutil.Loopback(httpPort), true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			client, transport := balancedClient(t, test.addr, proxyHeaderWithTLSField(t, visitor, withTLS))
			transport.Protocols = new(http.Protocols)
			transport.Protocols.SetHTTP1(!test.isHTTP2)
			transport.Protocols.SetUnencryptedHTTP2(test.isHTTP2)

			for _, path := range []string{"/open", "/protected"} { // on one connection
				resp := getWith(t, client, "http://shop.example"+path)

				if want := "port 443"; resp.Body != want {
					t.Errorf("%s: got %d %q, want %q", path, resp.Status, resp.Body, want)
				}
			}
		})
	}

	t.Run("a client without TLS is still redirected", func(t *testing.T) {
		client, _ := balancedClient(t, testutil.Loopback(httpPort), proxyHeaderWithTLSField(t, visitor, withoutTLS))

		expectRedirect(t, getWith(t, client, "http://shop.example/open"), "https://shop.example/open")
	})
}

func TestCacheKeepsTheSchemesOfProxyHeadersApart(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes: [{path: /x, upstream: "${UPSTREAM}", cache: {}}]`, behindBalancer)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("Scheme", r.Header.Get("X-Forwarded-Proto"))
	})
	plain, _ := balancedClient(t, node.Addr, proxyHeaderWithTLSField(t, visitor, withoutTLS))
	secure, _ := balancedClient(t, node.Addr, proxyHeaderWithTLSField(t, visitor, withTLS))

	for range 2 {
		expectHeaders(t, getWith(t, plain, "http://shop.example/x").Header, map[string]string{"Scheme": "http"})
		expectHeaders(t, getWith(t, secure, "http://shop.example/x").Header, map[string]string{"Scheme": "https"})
	}

	expectUpstreamCount(t, upstream, 2) // one for each scheme
}

// A load balancer that terminates TLS can connect with TLS and a certificate of its own. Its clients must not get that
// identity.
func TestNoClientCertificateBehindABalancerThatTerminatesTLS(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "node")
	billingCert, billingKey := testutil.WriteCertificate(t, dir, "billing")
	billing := []tls.Certificate{testutil.Must(tls.LoadX509KeyPair(billingCert, billingKey))}
	nodeTLS := fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, billingCert)
	node, _ := nodetest.Start(t, `
routes:
  - {path: /whoami, auth_required: true, issuers: [client_certificates], respond: {body: "{user}"}}
`, behindBalancer, nodeTLS)

	tests := []struct {
		name        string
		field       string
		inHandshake []tls.Certificate
		wantStatus  int
	}{
		{name: "the balancer passes TLS through", field: withoutTLS, inHandshake: billing, wantStatus: 200},
		{name: "the balancer has a certificate", field: withTLS, inHandshake: billing, wantStatus: 401},
		{name: "a malformed field", field: cutInSubfield, inHandshake: billing, wantStatus: 401},
		{name: "the field names a verified certificate", field: withCertificate, wantStatus: 401},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			client, transport := balancedClient(t, node.Addr, proxyHeaderWithTLSField(t, visitor, test.field))
			transport.TLSClientConfig = &tls.Config{InsecureSkipVerify: true, Certificates: test.inHandshake}

			getWith(t, client, "https://shop.example/whoami").CheckStatus(t, "the request", test.wantStatus)
		})
	}
}
