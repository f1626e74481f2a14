package protocols

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	domain = "api.example.com"
	serial = 7 // of its certificate
)

// acmeServer issues one certificate (RFC 8555). It checks the challenge, but no signatures. tests/system/interop/protocols
// uses a real certificate authority.
type acmeServer struct {
	*httptest.Server
	caFile string
	pair   tls.Certificate // serves as both the TLS and the CA certificate
	check  func() error    // sends the challenge
	passed atomic.Bool
	issued atomic.Pointer[[]byte]
}

func startACMEServer(t *testing.T, check func() error) *acmeServer {
	t.Helper()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "authority")
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	s := &acmeServer{caFile: certFile, pair: pair, check: check}
	s.Server = httptest.NewUnstartedServer(s)
	s.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (s *acmeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var signed struct{ Payload string }
	_ = json.NewDecoder(r.Body).Decode(&signed) // a GET request has none
	payload, _ := base64.RawURLEncoding.DecodeString(signed.Payload)
	w.Header().Set("Replay-Nonce", "nonce")
	respond := func(status int, format string, args ...any) {
		w.Header().Set("Location", s.URL+r.URL.Path)
		w.WriteHeader(status)
		fmt.Fprintf(w, strings.ReplaceAll(format, "URL", s.URL), args...)
	}
	const order = `{"status": %q, "authorizations": ["URL/authorization"], "finalize": "URL/finalize", "certificate": "URL/certificate"}`
	switch r.URL.Path {
	case "/directory":
		respond(200, `{"newNonce": "URL/nonce", "newAccount": "URL/account", "newOrder": "URL/order"}`)
	case "/account":
		respond(201, `{"status": "valid"}`)
	case "/order":
		if len(payload) > 0 {
			respond(201, order, "pending")
		} else {
			respond(200, order, "ready")
		}
	case "/authorization":
		status := map[bool]string{false: "pending", true: "valid"}[s.passed.Load()]
		respond(200, `{"status": %q, "challenges": [{"type": "tls-alpn-01", "url": "URL/challenge", "token": "one"}, {"type": "http-01", "url": "URL/challenge", "token": "one"}]}`, status)
	case "/challenge":
		if err := s.check(); err != nil {
			respond(403, `{"type": "urn:ietf:params:acme:error:unauthorized", "detail": %q}`, err)
			return
		}
		s.passed.Store(true)
		respond(200, `{"status": "processing", "url": "URL/challenge", "token": "one"}`)
	case "/finalize":
		if err := s.issue(payload); err != nil {
			respond(400, `{"type": "urn:ietf:params:acme:error:badCSR", "detail": %q}`, err)
			return
		}
		respond(200, order, "valid")
	case "/certificate":
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: *s.issued.Load()})
	}
}

func (s *acmeServer) issue(payload []byte) error {
	var request struct{ CSR string }
	if err := json.Unmarshal(payload, &request); err != nil {
		return err
	}
	der, err := base64.RawURLEncoding.DecodeString(request.CSR)
	if err != nil {
		return err
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial),
		DNSNames:     csr.DNSNames,
		NotBefore:    time.Now(),
		NotAfter:     time.Now().Add(24 * time.Hour),
	}
	issued, err := x509.CreateCertificate(rand.Reader, template, s.pair.Leaf, csr.PublicKey, s.pair.PrivateKey)
	s.issued.Store(&issued)
	return err
}

func TestACMEWithTLSChallenge(t *testing.T) {
	t.Parallel()
	port := testutil.Ports(t, 1)[0]
	testACME(t, port, 0, func() error { return checkTLSChallenge(testutil.Loopback(port)) })
}

func TestACMEWithHTTPChallenge(t *testing.T) {
	t.Parallel()
	port := testutil.Ports(t, 1)[0]
	addr := testutil.Loopback(port)
	testACME(t, 0, port, func() error { return checkHTTPChallenge(addr) })

	// All other requests to this port are sent to https.
	f := func(method, path string, wantStatus int, wantLocation string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path), func(t *testing.T) {
			t.Helper()
			resp, _, err := requestDomain(method, addr, path)
			if err != nil {
				t.Fatal(err)
			}
			if location := resp.Header.Get("Location"); resp.StatusCode != wantStatus || location != wantLocation {
				t.Errorf("%s %s: got status %d and location %q, want %d and %q", method, path, resp.StatusCode, location, wantStatus, wantLocation)
			}
		})
	}
	f("GET", "/x?y=z", 308, "https://"+domain+"/x?y=z")
	f("POST", "/x", 308, "https://"+domain+"/x")
	f("GET", "/.well-known/acme-challenge/another", 404, "")
}

// A single node needs neither Redis nor a key, and keeps its certificate across a restart.
func TestACMEWithStorageDir(t *testing.T) {
	t.Parallel()
	port := testutil.Ports(t, 1)[0]
	dir := filepath.Join(t.TempDir(), "certificates")
	authority := startACMEServer(t, func() error { return checkHTTPChallenge(testutil.Loopback(port)) })
	acme := fmt.Sprintf(`tls: {acme: {domains: [%s], directory_url: "%s/directory", ca_file: %q, storage_dir: %q}}`,
		domain, authority.URL, authority.caFile, dir)
	server := []string{acme, fmt.Sprint("http_port: ", port), "http_redirect: false"}
	n := harness.Start(t, nodetest.ConfigFile("", server...))
	authority.expectCertificate(t, n)
	nodetest.Reload(t, n, nodetest.ConfigFile(`routes: [{path: "/a", respond: {status: 200}}]`, server...))
	n.Stop()
	authority.Close()
	authority.expectCertificate(t, harness.Start(t, nodetest.ConfigFile("", acme)))

	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range append(files, dir) {
		if info, err := os.Stat(file); err != nil || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("others can read %s: %v", file, err)
		}
	}
}

// testACME starts a node that orders a certificate. Another node finds it in Redis, without contacting the certificate
// authority.
func testACME(t *testing.T, port, httpPort int, check func() error) {
	t.Helper()
	authority := startACMEServer(t, check)
	server := func(httpPort int) string {
		return fmt.Sprintf(`drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000, tls: {acme: {domains: [%s], email: ops@example.com, directory_url: "%s/directory", ca_file: %q}}, http_port: %s`,
			domain, authority.URL, authority.caFile, portOrNone(httpPort))
	}
	config := harness.Config{
		Port:      port,
		AdminPort: testutil.Ports(t, 1)[0],
		Server:    server(httpPort),
		Redis:     harness.StartRedis(t).Addr,
		Routes:    []string{`path: "/a", respond: {status: 200}`},
	}
	authority.expectCertificate(t, harness.Start(t, config.YAML()))
	authority.Close()
	config.Port, config.AdminPort, config.Server = 0, 0, server(0)
	authority.expectCertificate(t, harness.Start(t, config.YAML()))
}

func (s *acmeServer) expectCertificate(t *testing.T, n *harness.Node) {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(s.pair.Leaf)
	client := &http.Client{Timeout: testutil.Timeout, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{ServerName: domain, RootCAs: roots}}}
	testutil.Eventually(t, "the node has the certificate", func() bool {
		resp, err := client.Get("https://" + n.Addr + "/health")
		return err == nil && resp.Body.Close() == nil
	})
	expiry := n.Metrics().Sum("gateway_certificate_expiry_timestamp_seconds", `domain="`+domain+`"`)
	if int64(expiry) < time.Now().Unix() {
		t.Errorf("the metric says that the certificate expires at %v", expiry)
	}
	conn, err := tls.Dial("tcp", n.Addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != serial {
		t.Errorf("a client that names no domain gets the certificate %d, want %d", got, serial)
	}
}

// checkTLSChallenge checks the certificate that answers a challenge (RFC 8737).
func checkTLSChallenge(addr string) error {
	conn, err := tls.Dial("tcp", addr, &tls.Config{
		ServerName:         domain,
		NextProtos:         []string{"acme-tls/1"},
		InsecureSkipVerify: true,
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	leaf := conn.ConnectionState().PeerCertificates[0]
	isAnswer := func(e pkix.Extension) bool { return e.Critical && e.Id.String() == "1.3.6.1.5.5.7.1.31" }
	if !slices.ContainsFunc(leaf.Extensions, isAnswer) {
		return errors.New("the certificate does not answer the challenge")
	}
	return leaf.VerifyHostname(domain)
}

func checkHTTPChallenge(addr string) error {
	resp, body, err := requestDomain("GET", addr, "/.well-known/acme-challenge/one")
	if err == nil && (resp.StatusCode != 200 || !strings.HasPrefix(body, "one.")) {
		err = fmt.Errorf("got status %d and %q", resp.StatusCode, body)
	}
	return err
}

// requestDomain sends a request for the domain to an address, and follows no redirect.
func requestDomain(method, addr, path string) (resp *http.Response, body string, err error) {
	req, err := http.NewRequest(method, "http://"+addr+path, nil)
	if err != nil {
		return nil, "", err
	}
	req.Host = domain + ":80"
	if resp, err = testutil.Client.Transport.RoundTrip(req); err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return resp, string(text), err
}

// portOrNone returns a port for a configuration, and an empty variable for 0.
func portOrNone(port int) string {
	if port == 0 {
		return `"${NO_PORT:-}"`
	}
	return fmt.Sprint(port)
}
