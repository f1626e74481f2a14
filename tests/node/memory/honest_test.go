//go:build !race

package memory

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"fmt"
	"mime/multipart"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// honestClients come close to what the rows do, and must be served.
var honestClients = []struct {
	name      string
	protocols []protocol
	check     func(*testing.T, *node)
}{
	{"15 kB of cookies", allProtocols, checkLargeCookies},
	{"a response header of 200 kB", allProtocols, checkLargeResponseHeader},
	{"forms of 1,000 fields", allProtocols, checkLargeForms},
	{"a post-quantum ClientHello", []protocol{h1TLS, h2TLS}, checkPostQuantum},
	{"four RSA 4096 client certificates", []protocol{h1TLS, h2TLS}, checkLongChain},
	{"a resumed session", []protocol{h1TLS}, checkResumption},
	{"the keep-alive of gRPC", []protocol{h2, h2TLS}, checkKeepAlive},
}

// newGet returns a request for [checkServed].
func newGet(url string) *http.Request { return testutil.Must(http.NewRequest("GET", url, nil)) }

// checkLargeCookies sends and receives 15 kB of cookies on one connection, through routes that handle them differently.
// Each request must get a 200.
func checkLargeCookies(t *testing.T, node *node) {
	client := testutil.Must(node.connect())
	for _, route := range []string{"/plain/", "/h2c/", "/form/", "/auth/", "/plain/"} {
		checkStatus(t, client, 200, request{
			target: route,
			fields: []string{"cookie", strings.Repeat("session="+long(3740)+"; ", 4) + "a=1"},
			reply:  reply{Long: 15_000, In: inCookies},
		})
	}
}

// checkLargeResponseHeader gets a response with a header of 200 kB, and then another one on the same connection.
func checkLargeResponseHeader(t *testing.T, node *node) {
	client := testutil.Must(node.connect())
	checkStatus(t, client, 200, request{target: "/plain/", reply: reply{Long: 200_000, Body: 500_000}})
	checkStatus(t, client, 200, request{target: "/plain/"})
}

// checkLargeForms posts 1,000 fields in both encodings. The middleware must be able to read the last one.
func checkLargeForms(t *testing.T, node *node) {
	var encoded, parts bytes.Buffer
	writer := multipart.NewWriter(&parts)
	for i := range 999 {
		fmt.Fprintf(&encoded, "field%d=value&", i)
		_ = writer.WriteField(fmt.Sprint("field", i), "value") // writes to memory
	}
	encoded.WriteString("last=1")
	_ = writer.WriteField("last", "1")
	_ = writer.Close()

	client, url := node.honestClient(new(tls.Config))
	forms := map[string]*bytes.Buffer{urlEncoded: &encoded, writer.FormDataContentType(): &parts}
	for contentType, body := range forms {
		req := testutil.Must(http.NewRequest("POST", url+"/form/", body))
		req.Header.Set("Content-Type", contentType)
		if got := checkServed(t, client, req).Header.Get("X-Last"); got != "1" {
			t.Errorf("%s: the middleware has read %q from the last field, want 1", contentType, got)
		}
	}
}

// checkPostQuantum connects with the key exchanges that have the largest ClientHello.
func checkPostQuantum(t *testing.T, node *node) {
	for _, group := range []tls.CurveID{tls.X25519MLKEM768, tls.SecP384r1MLKEM1024} {
		client, url := node.honestClient(&tls.Config{CurvePreferences: []tls.CurveID{group}})
		checkServed(t, client, newGet(url+"/plain/"))
	}
}

var longChain = sync.OnceValue(func() tls.Certificate {
	return clientChain(4, testutil.Must(rsa.GenerateKey(rand.Reader, 4096)))
})

// A session ticket contains the client's certificates, and comes back in the next ClientHello. A node of another
// cluster cannot read it, and so gets the certificates too.
func checkLongChain(t *testing.T, first *node) {
	other := startNode(t, first.protocol, "")

	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		sessions := tls.NewLRUClientSessionCache(1)
		for _, to := range []*node{first, first, other} {
			client, url := to.honestClient(&tls.Config{
				MaxVersion:           version,
				ClientSessionCache:   sessions,
				GetClientCertificate: present(longChain()),
			})
			checkServed(t, client, newGet(url+"/plain/"))
		}
	}
}

// checkResumption connects twice with a client certificate. The second connection must resume the session.
func checkResumption(t *testing.T, node *node) {
	client, url := node.honestClient(&tls.Config{
		ClientSessionCache:   tls.NewLRUClientSessionCache(1),
		GetClientCertificate: present(clientChain(1, rootKey)),
	})

	checkServed(t, client, newGet(url+"/plain/"))
	if !checkServed(t, client, newGet(url+"/plain/")).TLS.DidResume {
		t.Error("the second connection needed a full handshake")
	}
}

// present makes a client send its certificates, whichever ones the server asks for.
func present(chain tls.Certificate) func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &chain, nil }
}

// gRPC sends a PING, and waits for the answer. At its shortest interval, these are the PINGs of eight hours.
func checkKeepAlive(t *testing.T, node *node) {
	client := testutil.Must(node.connect()).(*http2Client)
	for i := range 3000 {
		if err := ping(client.framer); err != nil {
			t.Fatalf("PING %d: %v", i, err)
		}
	}
	checkStatus(t, client, 200, request{target: "/plain/"})
}

// checkStatus sends a request, reads its whole response, and ends the test unless it has the wanted status.
func checkStatus(t *testing.T, c client, want int, r request) {
	t.Helper()
	if got, err := c.exchange(r); got != want || err != nil {
		t.Fatalf("%.40s: got status %d and the error %v, want %d", r.target, got, err, want)
	}
}
