//go:build containers

package containers

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	ordinaryRequest = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"

	forwardedRequest = "GET / HTTP/1.1\r\n" +
		"Host: a\r\n" +
		"X-Forwarded-For: 203.0.113.7\r\n" +
		"X-Forwarded-Proto: https\r\n" +
		"\r\n"
)

func TestOnlyTrustedProxiesNameTheClientAndTheScheme(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.trustedProxies = proxy
	balancer.startGateway()
	balancer.start()

	tests := []struct {
		name    string
		from    string // the address that connects to nginx
		request string

		wantStatus int
		wantBody   string // the client and the scheme that the upstream learns
	}{
		{
			name:       "an ordinary client",
			from:       customer,
			request:    ordinaryRequest,
			wantStatus: http.StatusOK,
			wantBody:   customer + " http",
		},
		{
			name:       "a trusted proxy names its client",
			from:       proxy,
			request:    forwardedRequest,
			wantStatus: http.StatusOK,
			wantBody:   "203.0.113.7 https",
		},
		{
			name:       "a stranger forges the headers of a proxy",
			from:       stranger,
			request:    forwardedRequest,
			wantStatus: http.StatusOK,
			wantBody:   stranger + " http",
		},
		{
			name:       "a stranger sends a PROXY line",
			from:       stranger,
			request:    "PROXY TCP4 203.0.113.7 127.0.0.1 50000 8080\r\n" + ordinaryRequest,
			wantStatus: http.StatusBadRequest,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			for _, port := range []port{balancer.data, balancer.plain} {
				status, body := port.send(t, test.from, test.request)

				if status != test.wantStatus || (status == http.StatusOK && body != test.wantBody) {
					t.Errorf("port %s: got status %d and %q, want %d and %q",
						port.number, status, body, test.wantStatus, test.wantBody)
				}
			}
		})
	}
}

// Many clients read the response only when they have sent the whole body. If nginx closed their connection when the
// gateway has finished its response, they would see a reset instead.
func TestClientThatIsStillUploadingGetsItsResponse(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.startGateway()
	balancer.start()
	const size = 4 << 20 // the route allows 1 KiB

	// The gateway responds as soon as it has the headers, and shuts down its side of the connection.
	conn := balancer.data.dial(t, customer)
	testutil.Must(fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", size))
	for sent := 0; sent < size; sent += 1024 {
		if _, err := conn.Write(make([]byte, 1024)); err != nil {
			t.Fatalf("the upload fails after %d bytes: %v", sent, err)
		}
	}

	if status, body := readResponse(conn); status != http.StatusRequestEntityTooLarge {
		t.Errorf("got status %d and %q, want 413", status, body)
	}
}

// Many TLS connections end with a reset, which nginx calls an error. Such lines would hide those that matter.
func TestNginxLogsNothingForOrdinaryTraffic(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "localhost")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(testutil.Must(os.ReadFile(certFile)))

	balancer := newNginx(t, local)
	gateway := balancer.startGateway(fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile))
	balancer.start()

	for _, transport := range []*http.Transport{
		{},                        // HTTP/1.1, and the client closes the connection
		{DisableKeepAlives: true}, // with Connection: close
		{ForceAttemptHTTP2: true},
	} {
		transport.TLSClientConfig = &tls.Config{RootCAs: roots}
		client := harness.Client{Timeout: testutil.Timeout, Transport: transport}

		for range 50 { // only some connections end with a reset
			resp, err := client.Send(t.Context(), "GET", "https://"+balancer.data.addr, "")
			if resp.Status != http.StatusOK {
				t.Fatalf("got status %d and the error %v, want 200", resp.Status, err)
			}
			transport.CloseIdleConnections()
		}
	}

	// A refusal comes last. Once its line is there, so is any line about the connections above.
	gateway.Stop()
	testutil.WaitUntilClosed(t, gateway.Addr)
	balancer.data.dial(t, customer)

	if lines := balancer.waitForLog("no gateway has accepted it"); len(lines) != 1 {
		t.Errorf("got this log, want only the refusal:\n%s", strings.Join(lines, "\n"))
	}
}
