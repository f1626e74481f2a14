package integration

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const recordedDomain = "api.example.com"

// certificateStores says where a node can keep its certificate. It always has a cluster key.
type certificateStores struct {
	HasRedis     bool `json:"has_redis"`
	HasDirectory bool `json:"has_directory"`
}

// recordedCertificate is what a node has stored after an order, and what the certificate authority has seen of it.
type recordedCertificate struct {
	certificateStores

	DirectoryURL string `json:"directory_url"` // is part of the stored names
	Account      string `json:"account"`       // the public key, as a JWK
	Certificate  []byte `json:"certificate"`   // in DER

	Redis redisData         `json:"redis"`
	Files map[string][]byte `json:"files"` // in storage_dir
}

// trustingCA is an ACME server (RFC 8555) that sends no challenges. Its certificates are valid on any date, so a node
// that has one never calls the server again.
type trustingCA struct {
	directoryURL string
	caFile       string
	pair         tls.Certificate // serves as both the TLS and the CA certificate

	account atomic.Pointer[string] // the latest key that was registered
	issued  atomic.Pointer[[]byte]
	count   atomic.Int64 // of the certificates
}

func startTrustingCA(t *testing.T) *trustingCA {
	t.Helper()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "authority")
	ca := &trustingCA{caFile: certFile, pair: testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))}

	server := httptest.NewUnstartedServer(ca)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{ca.pair}}
	server.StartTLS()
	t.Cleanup(server.Close)

	// Certificates are stored under this URL. The port alone can be that of a recording, and then no node would order.
	ca.directoryURL = server.URL + "/directory?" + rand.Text()
	return ca
}

func (ca *trustingCA) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var signed struct{ Protected, Payload string }
	_ = json.NewDecoder(r.Body).Decode(&signed) // a GET request has none
	var request struct {
		JWK json.RawMessage
		CSR string
	}
	for _, part := range []string{signed.Protected, signed.Payload} {
		text, _ := base64.RawURLEncoding.DecodeString(part)
		_ = json.Unmarshal(text, &request) // the payload can be empty
	}

	w.Header().Set("Replay-Nonce", "nonce")
	respond := func(status int, location, body string) {
		w.Header().Set("Location", "https://"+r.Host+location)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		fmt.Fprint(w, strings.ReplaceAll(body, "URL", "https://"+r.Host))
	}

	switch r.URL.Path {
	case "/directory":
		respond(200, "/directory", `{"newNonce": "URL/nonce", "newAccount": "URL/account", "newOrder": "URL/new"}`)
	case "/account":
		ca.account.Store(new(string(request.JWK)))
		respond(201, "/account", `{"status": "valid"}`)
	case "/new":
		respond(201, "/order", `{"status": "ready", "finalize": "URL/finalize"}`)
	case "/order":
		respond(200, "/order", `{"status": "ready", "finalize": "URL/finalize"}`)
	case "/finalize":
		ca.issued.Store(new(ca.issue(request.CSR)))
		ca.count.Add(1)
		respond(200, "/order", `{"status": "valid", "certificate": "URL/certificate"}`)
	case "/certificate":
		w.Header().Set("Content-Type", "application/pem-certificate-chain")
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: *ca.issued.Load()})
	}
}

// issue signs a certificate request in Base64.
func (ca *trustingCA) issue(request string) []byte {
	csr := testutil.Must(x509.ParseCertificateRequest(testutil.Must(base64.RawURLEncoding.DecodeString(request))))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(ca.count.Load() + 1),
		DNSNames:     csr.DNSNames,
		NotBefore:    time.Unix(0, 0),
		NotAfter:     time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	return testutil.Must(x509.CreateCertificate(rand.Reader, template, ca.pair.Leaf, csr.PublicKey, ca.pair.PrivateKey))
}

// startACMENode starts a node that gets a certificate from ca. redisAddr and dir, its storage_dir, can be empty.
func startACMENode(t *testing.T, ca *trustingCA, redisAddr, dir string) *harness.Node {
	t.Helper()
	server := fmt.Sprintf(`drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000,
  tls: {acme: {domains: [%s], directory_url: %q, ca_file: %q, storage_dir: %q}}`,
		recordedDomain, ca.directoryURL, ca.caFile, dir)
	return startNode(t, harness.Config{Redis: redisAddr, Server: server, Token: adminToken})
}

// servedCertificate returns the certificate of a node in DER. The handshake proves that the node has its private key.
func servedCertificate(t *testing.T, node *harness.Node) []byte {
	t.Helper()
	conn, err := tls.Dial("tcp", node.Addr, &tls.Config{ServerName: recordedDomain, InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].Raw
}

// readFiles returns the files in a directory by name.
func readFiles(dir string) map[string][]byte {
	files := map[string][]byte{}
	entries, _ := os.ReadDir(dir) // without a directory, there are none
	for _, entry := range entries {
		if text, err := os.ReadFile(filepath.Join(dir, entry.Name())); err == nil { // a running node renames files
			files[entry.Name()] = text
		}
	}
	return files
}

// recordCertificate lets a node order a certificate.
func recordCertificate(t *testing.T, stores certificateStores) recordedCertificate {
	t.Helper()
	server := harness.StartRedis(t)
	var redisAddr, dir string
	if stores.HasRedis {
		redisAddr = server.Addr
	}
	if stores.HasDirectory {
		dir = t.TempDir()
	}

	ca := startTrustingCA(t)
	node := startACMENode(t, ca, redisAddr, dir)
	nodetest.WaitForLog(t, node, "certificate loaded")

	// The second certificate has the dates of the first, so it is stored with a rank.
	node.AdminRequest("POST", "/certificates/renew", `{"domain": "`+recordedDomain+`"}`)
	testutil.Eventually(t, "the node serves the second certificate", func() bool {
		return ca.count.Load() == 2 && bytes.Equal(servedCertificate(t, node), *ca.issued.Load())
	})
	node.Stop()

	return recordedCertificate{
		certificateStores: stores,
		DirectoryURL:      ca.directoryURL,
		Account:           *ca.account.Load(),
		Certificate:       *ca.issued.Load(),
		Redis:             dumpRedis(t, server),
		Files:             readFiles(dir),
	}
}

// restoreDirectory returns a new storage_dir with the recorded files, or "" if the node had none.
func (r recordedCertificate) restoreDirectory(t *testing.T) string {
	t.Helper()
	if !r.HasDirectory {
		return ""
	}

	dir := t.TempDir()
	for name, text := range r.Files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// expectCertificate starts a node, and waits until it serves the recorded certificate. The recorded certificate
// authority is gone, and the node would trust no server in its place.
func (r recordedCertificate) expectCertificate(t *testing.T, redisAddr, dir string) *harness.Node {
	t.Helper()
	caFile, _ := testutil.WriteCertificate(t, t.TempDir(), "nobody")
	node := startACMENode(t, &trustingCA{directoryURL: r.DirectoryURL, caFile: caFile}, redisAddr, dir)

	testutil.Eventually(t, "the node serves the recorded certificate", func() bool {
		return bytes.Equal(servedCertificate(t, node), r.Certificate)
	})
	return node
}

// expectAccount checks that a node orders with the recorded account. A new certificate authority makes it order, and
// sees the same key as any other.
func (r recordedCertificate) expectAccount(t *testing.T, redisAddr, dir string) {
	t.Helper()
	ca := startTrustingCA(t)
	node := startACMENode(t, ca, redisAddr, dir)
	defer node.Stop()

	testutil.Eventually(t, "the node has ordered", func() bool { return ca.issued.Load() != nil })
	if got := *ca.account.Load(); got != r.Account {
		t.Errorf("the node has the account %s, want %s", got, r.Account)
	}
}

// forEachCertificate runs a test with each certificate of each recording.
func forEachCertificate(t *testing.T, test func(*testing.T, recordedCertificate)) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		for _, certificate := range recorded.Certificates {
			t.Run(fmt.Sprintf("%+v", certificate.certificateStores), func(t *testing.T) { test(t, certificate) })
		}
	})
}

// A node that starts with the settings and the data of an earlier release has its certificate and its ACME account.
func TestRecordedCertificates(t *testing.T) {
	forEachCertificate(t, func(t *testing.T, recorded recordedCertificate) {
		dir := recorded.restoreDirectory(t)
		redisAddr := noRedis
		if recorded.HasRedis {
			server := harness.StartRedis(t)
			recorded.Redis.restore(t, server.Client)
			redisAddr = server.Addr
		}

		recorded.expectCertificate(t, redisAddr, dir).Stop()
		recorded.expectAccount(t, redisAddr, dir)
	})
}

// A storage_dir, encrypted or not, is enough to give a cluster with an empty Redis its certificate and its account.
func TestRecordedDirectoryStartsACluster(t *testing.T) {
	forEachCertificate(t, func(t *testing.T, recorded recordedCertificate) {
		if !recorded.HasDirectory {
			t.Skip("the node had no storage_dir")
		}
		dir := recorded.restoreDirectory(t)
		server := harness.StartRedis(t)

		// The certificate is served while Redis is down.
		server.Stop()
		recorded.expectCertificate(t, server.Addr, dir).Stop()

		// With Redis, no key stays readable.
		server.Start()
		first := recorded.expectCertificate(t, server.Addr, dir)
		testutil.Eventually(t, "the directory is encrypted, and Redis has the account", func() bool {
			for name, text := range readFiles(dir) {
				if name == "account" || bytes.Contains(text, []byte("PRIVATE KEY")) {
					return false
				}
			}
			return server.Client.Exists(t.Context(), "gateway:value:account of the cluster ").Val() == 1
		})
		first.Stop()

		// A node without the directory gets both from Redis.
		recorded.expectCertificate(t, server.Addr, "").Stop()
		recorded.expectAccount(t, server.Addr, "")

		// The encrypted directory has both too.
		emptyRedis := harness.StartRedis(t)
		recorded.expectCertificate(t, emptyRedis.Addr, dir).Stop()
		recorded.expectAccount(t, emptyRedis.Addr, dir)
	})
}
