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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	domain = "api.example.com"
	serial = 7 // of its first certificate
)

// acmeServer issues certificates (RFC 8555). It checks the challenge, but no signatures. The tests in
// tests/system/interop/protocols use a real certificate authority.
type acmeServer struct {
	*httptest.Server
	caFile string
	pair   tls.Certificate // serves as both the TLS and the CA certificate
	check  func() error    // sends the challenge
	passed atomic.Bool
	issued atomic.Pointer[[]byte]
	count  atomic.Int64 // of the certificates
}

// startACMEServer starts a certificate authority. It issues its certificate if check, the challenge, succeeds.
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
		w.Header().Set("Content-Type", "application/json")
		if status >= http.StatusBadRequest {
			w.Header().Set("Content-Type", "application/problem+json")
		}
		w.WriteHeader(status)
		fmt.Fprintf(w, strings.ReplaceAll(format, "URL", s.URL), args...)
	}
	const order = `{
		"status": %q,
		"authorizations": ["URL/authorization"],
		"finalize": "URL/finalize",
		"certificate": "URL/certificate"
	}`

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
		status := "pending"
		if s.passed.Load() {
			status = "valid"
		}
		respond(200, `{"status": %q, "challenges": [
			{"type": "tls-alpn-01", "url": "URL/challenge", "token": "one"},
			{"type": "http-01", "url": "URL/challenge", "token": "one"}
		]}`, status)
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
		w.Header().Set("Content-Type", "application/pem-certificate-chain")
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: *s.issued.Load()})
	}
}

// issue signs the certificate request in a payload.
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
		SerialNumber: big.NewInt(serial + s.count.Add(1) - 1),
		DNSNames:     csr.DNSNames,
		NotBefore:    time.Now(),
		NotAfter:     time.Now().Add(24 * time.Hour),
	}
	issued, err := x509.CreateCertificate(rand.Reader, template, s.pair.Leaf, csr.PublicKey, s.pair.PrivateKey)
	s.issued.Store(&issued)
	return err
}

// The certificate authority sends its challenge to the node's TLS port, so that port is chosen in advance.
func TestACMEWithTLSChallenge(t *testing.T) {
	t.Parallel()
	config := harness.Config{Redis: harness.StartRedis(t).Addr}.WithFreePorts(t)
	authority := startACMEServer(t, func() error { return checkTLSChallenge(testutil.Loopback(config.Port)) })
	config.Server = authority.serverKeys()

	first := harness.StartWithDomainsAt(t, config.YAML(), testutil.Loopback(config.Port))
	authority.expectCertificate(t, first)
	expectSelfCheckPassed(t, first)

	// Another node finds the certificate in Redis, without the certificate authority.
	authority.Close()
	second := harness.Start(t, harness.Config{Redis: config.Redis, Server: authority.serverKeys()}.YAML())
	authority.expectCertificate(t, second)
}

func TestACMEWithHTTPChallenge(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	httpPort := testutil.Ports(t, 1)[0]
	httpAddr := testutil.Loopback(httpPort)
	authority := startACMEServer(t, func() error { return checkHTTPChallenge(httpAddr) })

	withHTTPPort := fmt.Sprintf("%s, http_port: %d", authority.serverKeys(), httpPort)
	first := harness.StartWithDomainsAt(t, harness.Config{Redis: redis.Addr, Server: withHTTPPort}.YAML(), httpAddr)
	authority.expectCertificate(t, first)
	expectSelfCheckPassed(t, first)

	// Another node finds the certificate in Redis, without the certificate authority.
	authority.Close()
	second := harness.Start(t, harness.Config{Redis: redis.Addr, Server: authority.serverKeys()}.YAML())
	authority.expectCertificate(t, second)

	// The plain port knows no other challenge, and redirects everything else to https.
	tests := []struct {
		method, path string
		wantStatus   int
		wantLocation string
	}{
		{method: "GET", path: "/x?y=z", wantStatus: 308, wantLocation: "https://" + domain + "/x?y=z"},
		{method: "POST", path: "/x", wantStatus: 308, wantLocation: "https://" + domain + "/x"},
		{
			method:       "GET",
			path:         "/.well-known/acme-challenge/another",
			wantStatus:   308,
			wantLocation: "https://" + domain + "/.well-known/acme-challenge/another",
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.method, test.path), func(t *testing.T) {
			resp, _, err := requestDomain(test.method, httpAddr, test.path)
			if err != nil {
				t.Fatal(err)
			}

			location := resp.Header.Get("Location")
			if resp.StatusCode != test.wantStatus || location != test.wantLocation {
				t.Errorf("got %d to %q, want %d to %q", resp.StatusCode, location, test.wantStatus, test.wantLocation)
			}
		})
	}
}

// During a rolling restart that adds a domain, the load balancer can pass its challenge to a node with the old file.
func TestOldNodeAnswersTheChallengeForANewDomain(t *testing.T) {
	t.Parallel()
	for _, challenge := range []string{"http-01", "tls-alpn-01"} {
		t.Run(challenge, func(t *testing.T) {
			t.Parallel()
			oldConfig := harness.Config{Redis: harness.StartRedis(t).Addr}.WithFreePorts(t)
			httpPorts := testutil.Ports(t, 2)

			authority := startACMEServer(t, func() error {
				if challenge == "http-01" {
					return checkHTTPChallenge(testutil.Loopback(httpPorts[0]))
				}
				return checkTLSChallenge(testutil.Loopback(oldConfig.Port))
			})

			// The old node's own order fails, because it does not trust the certificate authority.
			oldConfig.Server = fmt.Sprintf(`drain_delay_ms: 0, http_port: %d,
  tls: {acme: {domains: [old.example.com], directory_url: "%s/directory"}}`, httpPorts[0], authority.URL)
			harness.Start(t, oldConfig.YAML())

			newConfig := harness.Config{Redis: oldConfig.Redis, Server: authority.serverKeys()}
			oldAddr := testutil.Loopback(oldConfig.Port)
			if challenge == "http-01" {
				oldAddr = testutil.Loopback(httpPorts[0])
				newConfig.Server += fmt.Sprint(", http_port: ", httpPorts[1])
			}
			authority.expectCertificate(t, harness.StartWithDomainsAt(t, newConfig.YAML(), oldAddr))
		})
	}
}

// Anybody can send challenges for any name, and no limit applies to them.
func TestFloodOfChallengesCostsFewRedisCalls(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "the statistics of commands")
	redis := harness.StartRedis(t)
	httpPort := testutil.Ports(t, 1)[0]
	httpAddr := testutil.Loopback(httpPort)
	authority := startACMEServer(t, func() error { return checkHTTPChallenge(httpAddr) })
	server := fmt.Sprintf("%s, http_port: %d", authority.serverKeys(), httpPort)
	node := harness.StartWithDomainsAt(t, harness.Config{Redis: redis.Addr, Server: server}.YAML(), httpAddr)
	authority.expectCertificate(t, node)

	countGets := func() int {
		match := regexp.MustCompile(`cmdstat_get:calls=(\d+)`).FindStringSubmatch(redis.Info("commandstats"))
		return testutil.Must(strconv.Atoi(match[1]))
	}
	start := time.Now()
	before := countGets()

	// A made-up token gets the redirect, as does any other request.
	var clients sync.WaitGroup
	for i := range 100 {
		name := fmt.Sprint(i, ".example.com")
		clients.Go(func() {
			req := testutil.Must(http.NewRequest("GET", "http://"+httpAddr+"/.well-known/acme-challenge/two", nil))
			req.Host = name
			resp, err := testutil.Client.Transport.RoundTrip(req)
			if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusPermanentRedirect {
				t.Errorf("%s over HTTP: got %v and %v, want the status 308", name, resp, err)
			}
		})
		clients.Go(func() {
			config := &tls.Config{ServerName: name, NextProtos: []string{"acme-tls/1"}, InsecureSkipVerify: true}
			if conn, err := tls.Dial("tcp", node.Addr, config); err == nil {
				conn.Close()
				t.Errorf("%s over TLS: got an answer, want a failed handshake", name)
			}
		})
	}
	clients.Wait()

	// Challenges take ten reads a second. The node's background work takes fewer than five.
	got := countGets() - before
	if want := 15 * (1 + int(time.Since(start).Seconds())); got > want {
		t.Errorf("200 challenges have cost %d GET commands, want at most %d", got, want)
	}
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

	node := harness.StartWithDomainsAt(t, nodetest.ConfigFile("", server...), testutil.Loopback(port))
	authority.expectCertificate(t, node)

	// A reload, here with an arbitrary new route, must accept these settings and leave the certificate on disk. After
	// a restart, the node has it without the certificate authority.
	nodetest.Reload(t, node, nodetest.ConfigFile(`routes: [{path: "/a", respond: {status: 200}}]`, server...))
	node.Stop()
	authority.Close()
	restarted := harness.Start(t, nodetest.ConfigFile("", acme))
	authority.expectCertificate(t, restarted)

	// Only the owner can read the keys.
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range append(files, dir) {
		if mode := testutil.Must(os.Stat(file)).Mode().Perm(); mode&0o077 != 0 {
			t.Errorf("%s has the mode %v, want no access for others", file, mode)
		}
	}
}

// Otherwise, Redis would be a single point of failure.
func TestClusterRestartsWithItsCertificateWhileRedisIsDown(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := harness.Config{Redis: redis.Addr, Bind: "127.0.0.1:0"}.WithFreePorts(t)
	addr := testutil.Loopback(config.Port)
	authority := startACMEServer(t, func() error { return checkTLSChallenge(addr) })
	withDirectory := func(dir string) string {
		return strings.Replace(authority.serverKeys(), "email:", fmt.Sprintf("storage_dir: %q, email:", dir), 1)
	}

	config.Server = withDirectory(t.TempDir())
	first := harness.StartWithDomainsAt(t, config.YAML(), addr)
	authority.expectCertificate(t, first)
	authority.Close()

	// The second node gets the certificate from Redis, and has a directory of its own.
	secondConfig := harness.Config{
		Redis:  redis.Addr,
		Bind:   "127.0.0.1:0",
		Join:   first.Cluster().Own().Address,
		Server: withDirectory(t.TempDir()),
	}
	second := harness.Start(t, secondConfig.YAML())
	authority.expectCertificate(t, second)

	first.Stop()
	second.Stop()
	redis.Stop()
	secondConfig.Join = ""
	authority.expectCertificate(t, harness.Start(t, secondConfig.YAML()))
}

func TestReloadAddsAndRemovesDomains(t *testing.T) {
	t.Parallel()
	config := harness.Config{Redis: harness.StartRedis(t).Addr}.WithFreePorts(t)
	addr := testutil.Loopback(config.Port)
	authority := startACMEServer(t, func() error { return checkTLSChallenge(addr) })
	config.Server = strings.Replace(authority.serverKeys(), domain, "old.example.com", 1)
	node := harness.StartWithDomainsAt(t, config.YAML(), addr)
	nodetest.WaitForLog(t, node, "cannot get a certificate", "old.example.com") // the authority checks another domain

	config.Server = authority.serverKeys()
	nodetest.Reload(t, node, config.YAML())

	authority.expectCertificate(t, node)
	if status := harness.Run(t, nil, "status", "--admin", node.Admin); strings.Contains(status.Stdout, "old.example") {
		t.Errorf("the status still names the removed domain:\n%s", status.Stdout)
	}
}

func TestStatusOfEachNodeExplainsAFailedOrder(t *testing.T) {
	t.Parallel()
	config := harness.Config{Redis: harness.StartRedis(t).Addr}.WithFreePorts(t)
	authority := startACMEServer(t, func() error { return errors.New("DNS problem: NXDOMAIN") })
	config.Server = authority.serverKeys()
	first := harness.StartWithDomainsAt(t, config.YAML(), testutil.Loopback(config.Port))
	nodetest.WaitForLog(t, first, "cannot get a certificate")
	secondConfig := harness.Config{Redis: config.Redis, Server: config.Server}
	second := harness.StartWithDomainsAt(t, secondConfig.YAML(), first.Addr)

	want := regexp.MustCompile(`no valid certificate for api.example.com: .*DNS problem: NXDOMAIN\n` +
		` +the next attempt is at \d{4}-\d\d-\d\dT`)
	for _, node := range []*harness.Node{first, second} {
		testutil.Eventually(t, "the status matches "+want.String(), func() bool {
			return want.MatchString(harness.Run(t, nil, "status", "--admin", node.Admin).Stdout)
		})
	}
}

// serverKeys returns the server section of a node that gets its certificate from s. The timeouts leave time for a
// handshake on a busy machine.
func (s *acmeServer) serverKeys() string {
	return fmt.Sprintf(`drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000,
  tls: {acme: {domains: [%s], email: ops@example.com, directory_url: "%s/directory", ca_file: %q}}`,
		domain, s.URL, s.caFile)
}

// expectCertificate waits until a node serves the certificate that s has issued. The node must report its expiry, and
// send it even to a client that names no domain.
func (s *acmeServer) expectCertificate(t *testing.T, node *harness.Node) {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(s.pair.Leaf)
	client := &http.Client{
		Timeout: testutil.Timeout,
		Transport: &http.Transport{
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{ServerName: domain, RootCAs: roots},
		},
	}
	testutil.Eventually(t, "the node has the certificate", func() bool {
		resp, err := client.Get("https://" + node.Addr + "/health")
		return err == nil && resp.Body.Close() == nil
	})

	expiry := node.Metrics().Sum("gateway_certificate_expiry_timestamp_seconds", `domain="`+domain+`"`)
	if int64(expiry) < time.Now().Unix() {
		t.Errorf("the metric says that the certificate expires at %v, which is in the past", expiry)
	}

	conn, err := tls.Dial("tcp", node.Addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != serial {
		t.Errorf("a client that names no domain gets the certificate %d, want %d", got, serial)
	}
}

// expectSelfCheckPassed checks that a node has answered its own challenge before it asked for the validation.
func expectSelfCheckPassed(t *testing.T, node *harness.Node) {
	t.Helper()
	nodetest.WaitForLog(t, node, "certificate ordered")
	if line := node.Log.Line("cannot reach the domain"); line != "" {
		t.Errorf("the self-check has failed: %s", line)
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

// checkHTTPChallenge checks the response to the challenge with the token "one" (RFC 8555 section 8.3).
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

	resp, err = testutil.Client.Transport.RoundTrip(req)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	return resp, string(text), err
}
