package protocols

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// certificateFile describes a file with a self-signed certificate and its key.
type certificateFile struct {
	id       string // its common name
	names    string // host names and addresses, separated by spaces
	daysLeft int    // of a lifetime of 90 days: below 0 it has expired, and above 90 it is not valid yet
	isRSA    bool
}

// write writes the file, and returns its keys cert_file and key_file in YAML.
func (c certificateFile) write(t *testing.T, now time.Time) string {
	t.Helper()
	var key crypto.Signer = testkeys.Private().P256
	if c.isRSA {
		key = testkeys.Private().RSA
	}

	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: c.id},
		NotBefore: now.AddDate(0, 0, c.daysLeft-90),
		NotAfter:  now.AddDate(0, 0, c.daysLeft),
	}
	for name := range strings.FieldsSeq(c.names) {
		if address := net.ParseIP(name); address != nil {
			template.IPAddresses = append(template.IPAddresses, address)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der := testutil.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))

	file := testkeys.File(t, slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: testutil.Must(x509.MarshalPKCS8PrivateKey(key))}),
	))
	return fmt.Sprintf("cert_file: %q, key_file: %q", file, file)
}

// certificateFor returns the certificate that a client gets from a node. The client need not trust it.
func certificateFor(t *testing.T, node *harness.Node, client *tls.Config) *x509.Certificate {
	t.Helper()
	client.InsecureSkipVerify = true
	conn, err := tls.Dial("tcp", node.Addr, client)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0]
}

func TestBestCertificateIsServedAndMeasured(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name  string
		files []certificateFile // cert_file, and then certificates

		wantServed   map[string]string // the ID for each host name that a client asks for
		wantForRSA   string            // the ID for a client that asks for a.example.test, and supports only RSA
		wantDaysLeft map[string]int    // for each domain of the metrics
		wantProblem  string            // the name for which the status reports no valid certificate
	}{
		{
			name: "a valid wildcard before an expired exact one, which stays the default",
			files: []certificateFile{
				{id: "expired", names: "a.example.test", daysLeft: -1},
				{id: "wildcard", names: "*.example.test", daysLeft: 60},
			},
			wantServed:   map[string]string{"a.example.test": "wildcard", "other.test": "expired", "": "expired"},
			wantDaysLeft: map[string]int{"a.example.test": 60, "*.example.test": 60},
		},
		{
			name: "a valid one before one that is not valid yet",
			files: []certificateFile{
				{id: "next", names: "a.example.test", daysLeft: 91},
				{id: "current", names: "a.example.test", daysLeft: 20},
			},
			wantServed:   map[string]string{"a.example.test": "current"},
			wantDaysLeft: map[string]int{"a.example.test": 20},
		},
		{
			name: "an exact one before a wildcard",
			files: []certificateFile{
				{id: "wildcard", names: "*.example.test", daysLeft: 10},
				{id: "exact", names: "a.example.test", daysLeft: 60},
			},
			wantServed:   map[string]string{"A.example.test": "exact", "b.example.test": "wildcard"},
			wantDaysLeft: map[string]int{"a.example.test": 60, "*.example.test": 10},
		},
		{
			name: "ECDSA and RSA are both served, so the earlier expiry counts",
			files: []certificateFile{
				{id: "ECDSA", names: "a.example.test", daysLeft: 89},
				{id: "RSA", names: "a.example.test", daysLeft: 1, isRSA: true},
			},
			wantServed:   map[string]string{"a.example.test": "ECDSA"},
			wantForRSA:   "RSA",
			wantDaysLeft: map[string]int{"a.example.test": 1},
		},
		{
			name: "an expired one is reported under the name for which it is still served",
			files: []certificateFile{
				{id: "expired", names: "a.example.test b.example.test", daysLeft: -1},
				{id: "valid", names: "a.example.test", daysLeft: 60},
			},
			wantServed:   map[string]string{"a.example.test": "valid", "b.example.test": "expired"},
			wantDaysLeft: map[string]int{"a.example.test": 60, "b.example.test": -1},
			wantProblem:  "b.example.test",
		},
		{
			name: "the default is still served for its address",
			files: []certificateFile{
				{id: "expired", names: "a.example.test 127.0.0.1", daysLeft: -1},
				{id: "valid", names: "a.example.test", daysLeft: 60},
			},
			wantServed:   map[string]string{"a.example.test": "valid", "127.0.0.1": "expired"},
			wantDaysLeft: map[string]int{"a.example.test": 60, "127.0.0.1": -1},
			wantProblem:  "127.0.0.1",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			now := time.Now().UTC()
			node, _ := nodetest.Start(t, nodetest.StreamRoutes, fmt.Sprintf("tls: {%s, certificates: [{%s}]}",
				test.files[0].write(t, now), test.files[1].write(t, now)))

			for host, want := range test.wantServed {
				if got := certificateFor(t, node, &tls.Config{ServerName: host}).Subject.CommonName; got != want {
					t.Errorf("host %q: got the certificate %q, want %q", host, got, want)
				}
			}
			if test.wantForRSA != "" {
				got := certificateFor(t, node, rsaClient("a.example.test")).Subject.CommonName
				if got != test.wantForRSA {
					t.Errorf("a client with only RSA got the certificate %q, want %q", got, test.wantForRSA)
				}
			}

			for name, days := range test.wantDaysLeft {
				expectValidity(t, node, name, now.AddDate(0, 0, days-90), now.AddDate(0, 0, days))
			}

			status := harness.Run(t, nil, "status", "--admin", node.Admin).Stdout
			hasProblem := strings.Contains(status, "no valid certificate for "+test.wantProblem)
			if hasProblem != (test.wantProblem != "") {
				t.Errorf("got the status\n%s\nwant a problem for %s", status, cmp.Or(test.wantProblem, "no name"))
			}
		})
	}
}

// rsaClient returns the configuration of a client that supports no ECDSA certificates.
func rsaClient(host string) *tls.Config {
	return &tls.Config{
		ServerName:   host,
		MaxVersion:   tls.VersionTLS12,
		CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256},
	}
}

// expectValidity checks the two metrics of a domain's certificate.
func expectValidity(t *testing.T, node *harness.Node, name string, notBefore, expiry time.Time) {
	t.Helper()
	metrics := node.Metrics()
	for metric, want := range map[string]time.Time{
		"gateway_certificate_not_before_timestamp_seconds": notBefore,
		"gateway_certificate_expiry_timestamp_seconds":     expiry,
	} {
		if got := int64(metrics.Sum(metric, `domain="`+name+`"`)); got != want.Unix() {
			t.Errorf("%s of %s: got %v, want %v", metric, name, time.Unix(got, 0).UTC(), want)
		}
	}
}

// Another domain's certificate would tell every client that the same gateway serves that domain.
func TestDomainThatWaitsForItsCertificateLearnsNoOtherName(t *testing.T) {
	t.Parallel()
	file := certificateFile{id: "file", names: "*.example.test", daysLeft: 60}
	now := time.Now().UTC()

	for name, fileKeys := range map[string]string{"only ACME": "", "with a file": file.write(t, now) + ", "} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := harness.Config{}.WithFreePorts(t)
			authority := startACMEServer(t, func() error { return errors.New("DNS problem: NXDOMAIN") })
			config.Server = strings.NewReplacer(
				"tls: {", "tls: {"+fileKeys,
				domain, "first.test, second.test, a.example.test",
			).Replace(authority.serverKeys())
			node := harness.StartWithDomainsAt(t, config.YAML(), testutil.Loopback(config.Port))

			got := certificateFor(t, node, &tls.Config{ServerName: "second.test"})

			if len(got.DNSNames) > 0 {
				t.Errorf("got a certificate for %v, want a placeholder without names", got.DNSNames)
			}
			expectValidity(t, node, "second.test", time.Unix(0, 0), time.Unix(0, 0))

			// A file that covers a domain is served until the domain has its own certificate.
			if fileKeys != "" {
				got := certificateFor(t, node, &tls.Config{ServerName: "a.example.test"})
				if got.Subject.CommonName != "file" {
					t.Errorf("got the certificate %q for a.example.test, want the file", got.Subject.CommonName)
				}
				expectValidity(t, node, "a.example.test", now.AddDate(0, 0, -30), now.AddDate(0, 0, 60))
			}
		})
	}
}

func TestCertificateFromACMECompetesWithTheFiles(t *testing.T) {
	t.Parallel()
	now := time.Now().UTC()
	sameKeyType := certificateFile{id: "ECDSA", names: domain, daysLeft: 60}
	otherKeyType := certificateFile{id: "RSA", names: domain, daysLeft: 60, isRSA: true}
	files := fmt.Sprintf("%s, certificates: [{%s}], ", sameKeyType.write(t, now), otherKeyType.write(t, now))

	config := harness.Config{}.WithFreePorts(t)
	addr := testutil.Loopback(config.Port)
	authority := startACMEServer(t, func() error { return checkTLSChallenge(addr) })
	config.Server = strings.Replace(authority.serverKeys(), "tls: {", "tls: {"+files, 1)
	node := harness.StartWithDomainsAt(t, config.YAML(), addr)

	var ordered *x509.Certificate
	testutil.Eventually(t, "the certificate from ACME replaces the file", func() bool {
		ordered = certificateFor(t, node, &tls.Config{ServerName: domain})
		return ordered.Issuer.CommonName == "authority"
	})

	if got := certificateFor(t, node, rsaClient(domain)).Subject.CommonName; got != "RSA" {
		t.Errorf("a client with only RSA got the certificate %q, want the file with RSA", got)
	}
	expectValidity(t, node, domain, ordered.NotBefore, ordered.NotAfter) // it lasts a day, and so expires first
}

// One line in the log is easy to miss until the old certificate expires.
func TestStatusNamesACertificateFileThatCannotBeReloaded(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), domain)
	config := harness.Config{Server: fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile)}
	node := harness.Start(t, config.YAML())

	if err := os.Truncate(certFile, 100); err != nil {
		t.Fatal(err)
	}

	testutil.Eventually(t, "the status names the cut file", func() bool {
		status := harness.Run(t, nil, "status", "--admin", node.Admin).Stdout
		return strings.Contains(status, "keeps its old certificate") && strings.Contains(status, "is incomplete PEM")
	})
}
