// Package pebble runs Pebble, the small ACME server of Let's Encrypt, inside a test.
package pebble

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/letsencrypt/challtestsrv"
	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/core"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Options configure a [Server].
type Options struct {
	IP   string // on which it listens
	Host string // by which clients reach it: 127.0.0.1, or a name

	// For Pebble, each domain has the address 127.0.0.1. It sends its challenges to these ports.
	HTTPPort, TLSPort int

	Lifetime time.Duration // of the certificates

	// ExternalAccounts has the HMAC keys in Base64 by their ID. If there are any, each account needs one.
	ExternalAccounts map[string]string
}

// Server is a running Pebble.
type Server struct {
	// These are the settings directory_url and ca_file of server.tls.acme.
	DirectoryURL, CAFile string
	// Roots verify the certificates that it issues. [Server.SetLifetime] replaces them.
	Roots *x509.CertPool

	server    *httptest.Server
	store     *db.MemoryStore
	validator *va.VAImpl
	handler   atomic.Value // an http.Handler

	needsExternalAccount bool
}

// Start runs a server until the test ends.
func Start(t testing.TB, options Options) *Server {
	t.Helper()
	// By default, Pebble sleeps, rejects nonces and skips challenges at random.
	_ = os.Setenv("PEBBLE_VA_NOSLEEP", "1")
	_ = os.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	_ = os.Setenv("PEBBLE_AUTHZREUSE", "0")

	dnsAddr := testutil.Loopback(testutil.Ports(t, 1)[0])
	dns := testutil.Must(challtestsrv.New(challtestsrv.Config{DNSAddrs: []string{dnsAddr}, Log: silent()}))
	dns.SetDefaultDNSIPv4("127.0.0.1")
	dns.SetDefaultDNSIPv6("")
	go dns.Run()
	t.Cleanup(dns.Shutdown)

	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), options.Host)
	s := &Server{CAFile: certFile, store: db.NewMemoryStore()}
	s.validator = va.New(silent(), options.HTTPPort, options.TLSPort, false, dnsAddr, s.store)
	for id, key := range options.ExternalAccounts {
		if err := s.store.AddExternalAccountKeyByID(id, key); err != nil {
			t.Fatal(err)
		}
		s.needsExternalAccount = true
	}
	s.SetLifetime(options.Lifetime)

	handler := func(w http.ResponseWriter, r *http.Request) { s.handler.Load().(http.Handler).ServeHTTP(w, r) }
	s.server = &httptest.Server{
		Listener: testutil.Must(net.Listen("tcp", net.JoinHostPort(options.IP, "0"))),
		TLS:      &tls.Config{Certificates: []tls.Certificate{testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))}},
		Config: &http.Server{
			Handler:           http.HandlerFunc(handler),
			ErrorLog:          silent(),
			ReadHeaderTimeout: testutil.Timeout,
		},
	}
	s.server.StartTLS()
	t.Cleanup(s.Close)

	_, port, _ := net.SplitHostPort(s.server.Listener.Addr().String())
	s.DirectoryURL = "https://" + net.JoinHostPort(options.Host, port) + wfe.DirectoryPath
	return s
}

// SetLifetime sets how long the next certificates are valid. Accounts and orders are kept, but not nonces, so a
// client has to repeat its next request.
func (s *Server) SetLifetime(lifetime time.Duration) {
	profiles := map[string]ca.Profile{"default": {ValidityPeriod: uint64(lifetime.Seconds())}}
	authority := ca.New(silent(), s.store, "", "ecdsa", 0, 1, profiles)
	s.Roots = x509.NewCertPool()
	s.Roots.AddCert(authority.GetRootCert(0).Cert)

	caaNames := []string{"pebble"}
	frontend := wfe.New(silent(), s.store, s.validator, authority, caaNames, false, s.needsExternalAccount, 1, 1)
	s.handler.Store(frontend.Handler())
}

// Revoke revokes a certificate, so that its renewal information asks for a new one at once.
func (s *Server) Revoke(serial *big.Int) {
	s.store.RevokeCertificate(&core.RevokedCertificate{Certificate: s.store.GetCertificateBySerial(serial)})
}

// Close stops the server. Calling it again is harmless.
func (s *Server) Close() { s.server.Close() }

func silent() *log.Logger { return log.New(io.Discard, "", 0) }
