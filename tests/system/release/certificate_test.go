package release

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const oldCertificate = "the old certificate"

// issueChain writes a root, an intermediate and a site's certificate. The function issue writes another one.
const issueChain = `
	issue() {
		name=$1
		shift
		openssl req -x509 -nodes -subj "/CN=$name" -out "$name.pem" -keyout "$name.key" "$@"
	}
	ecdsa="-newkey ec -pkeyopt ec_paramgen_curve:P-256"
	intermediate="-CA intermediate.pem -CAkey intermediate.key"

	issue root $ecdsa
	issue intermediate $ecdsa -CA root.pem -CAkey root.key
	issue site $ecdsa $intermediate
`

// nginx reads its certificate at each handshake, so a file that it cannot serve would take HTTPS down at once. The
// script tries a handshake first, so the errors from "a short key" on are in the words of OpenSSL or of the system.
func TestCertificateScriptKeepsTheOldFileUnlessTheNewOneWorks(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		prepare   string // commands that change site.pem or site.key
		wantError string
	}{
		{
			name:      "DER",
			prepare:   `openssl x509 -in site.pem -outform DER -out site.cer && mv site.cer site.pem`,
			wantError: "site.pem has no certificate in PEM format",
		},
		{
			// Its last line and the first line of the root become one.
			name:      "an intermediate without a final line ending",
			prepare:   `printf %s "$(cat intermediate.pem)" >>site.pem && cat root.pem >>site.pem`,
			wantError: "has a damaged certificate",
		},
		{
			name:      "half of an intermediate",
			prepare:   `head -n 4 intermediate.pem >>site.pem`,
			wantError: "has a damaged certificate",
		},
		{
			name:      "the key of another certificate",
			prepare:   `cp root.key site.key`,
			wantError: "site.key is not the key of the first certificate in site.pem",
		},
		{
			name:      "a key with a passphrase",
			prepare:   `openssl pkey -in site.key -aes256 -passout pass:secret -out new && mv new site.key`,
			wantError: "site.key is not a private key without a passphrase",
		},
		{
			name:      "a short key",
			prepare:   `issue site -newkey rsa:1024 $intermediate`, // the script wants at least 2,048 bits
			wantError: "key too small",
		},
		{
			name:      "an intermediate with a short key",
			prepare:   `issue weak -newkey rsa:1024 && cat weak.pem >>site.pem`,
			wantError: "key too small",
		},
		{
			name:      "a curve that TLS does not offer",
			prepare:   `issue site -newkey ec -pkeyopt ec_paramgen_curve:secp256k1 $intermediate`,
			wantError: "handshake failure",
		},
		{
			name:      "a certificate for clients",
			prepare:   `issue site $ecdsa $intermediate -addext extendedKeyUsage=clientAuth`,
			wantError: "certificate purpose",
		},
		{
			name:      "an expired certificate",
			prepare:   `cp expired.pem site.pem && cp expired.key site.key`,
			wantError: "certificate has expired",
		},
		{
			name:      "a full disk",
			prepare:   `trap '' XFSZ; ulimit -f 0`, // every write to a file fails
			wantError: "too large",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			installed, output, err := renewCertificate(t, test.prepare)

			if err == nil || !strings.Contains(output, test.wantError) {
				t.Errorf("got %v and %q, want an error with %q", err, output, test.wantError)
			}
			if installed != oldCertificate {
				t.Errorf("nginx has %q, want the old certificate", installed)
			}
		})
	}
}

// certbot's cert.pem, in place of fullchain.pem, is a file that nginx serves and that clients reject.
func TestCertificateScriptKeepsTheTrustOfClients(t *testing.T) {
	t.Parallel()
	// With SSL_CERT_FILE, the machine trusts the root, as clients would. nginx has the complete chain.
	const installTrustedChain = `
		export SSL_CERT_FILE=root.pem
		cat site.pem intermediate.pem site.key >secrets/tls/site.pem
	`

	// Clients trust the installed chain, so the script accepts only a new one that they trust too.
	_, output, err := renewCertificate(t, installTrustedChain+`cat intermediate.pem >>site.pem`)
	if err != nil {
		t.Errorf("with the intermediate: %v: %s", err, output)
	}

	// The new site.pem has only the site's certificate.
	installed, output, err := renewCertificate(t, installTrustedChain)
	if err == nil || !strings.Contains(output, "lack its intermediate") {
		t.Errorf("without the intermediate: got %v and %q, want an error that names it", err, output)
	}
	if got := strings.Count(installed, "BEGIN CERTIFICATE"); got != 2 {
		t.Errorf("nginx has %d certificates, want the old chain of 2", got)
	}
}

// The installed file has the key and each certificate that site.pem had. The old file is no trusted chain, so the new
// one need not be one either.
func TestCertificateScriptInstallsOrdinaryFiles(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name             string
		prepare          string // commands that change site.pem or site.key
		wantCertificates int
	}{
		{
			name:             "a chain",
			prepare:          `cat intermediate.pem >>site.pem`,
			wantCertificates: 2,
		},
		{
			name:             "RSA, without its intermediate",
			prepare:          `issue site -newkey rsa:2048 $intermediate`,
			wantCertificates: 1,
		},
		{
			name:             "a self-signed certificate",
			prepare:          `issue site $ecdsa`,
			wantCertificates: 1,
		},
		{
			name: "a chain that ends with an expired root, in whose place clients have a newer one",
			prepare: `issue intermediate $ecdsa -CA expired.pem -CAkey expired.key && issue site $ecdsa $intermediate &&
				cat intermediate.pem expired.pem >>site.pem`,
			wantCertificates: 3,
		},
		{
			name:             "the line endings of Windows",
			prepare:          `cat site.pem intermediate.pem | sed 's/$/\r/' >chain.pem && mv chain.pem site.pem`,
			wantCertificates: 2,
		},
		{
			name:             "the key and the chain in one file",
			prepare:          `cat site.pem intermediate.pem >>site.key && cp site.key site.pem`,
			wantCertificates: 2,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			installed, output, err := renewCertificate(t, test.prepare)
			if err != nil {
				t.Fatalf("%v: %s", err, output)
			}

			pair, err := tls.X509KeyPair([]byte(installed), []byte(installed))
			if err != nil || len(pair.Certificate) != test.wantCertificates {
				t.Errorf("got %d certificates and %v, want %d", len(pair.Certificate), err, test.wantCertificates)
			}
		})
	}
}

// renewCertificate runs the commands of issueChain and of prepare, and then deploy/certificate.sh with site.pem and
// site.key. It returns the file that nginx has afterwards, and what the commands have printed. Unless prepare changes
// it, that file has oldCertificate at first. expired.pem and expired.key exist too. It fails the test if the script
// leaves a temporary file beside that of nginx.
func renewCertificate(t *testing.T, prepare string) (installed, output string, err error) {
	t.Helper()
	harness.Require(t, "deploy/certificate.sh", "openssl")
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "deploy/certificate.sh"), read(t, "deploy/certificate.sh"))
	writeFile(t, filepath.Join(dir, "secrets/tls/site.pem"), oldCertificate)
	writeExpiredCertificate(t, dir)

	cmd := exec.Command("sh", "-ec", issueChain+prepare+"\nsh deploy/certificate.sh site.pem site.key")
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()

	if files := testutil.Must(os.ReadDir(filepath.Join(dir, "secrets/tls"))); len(files) != 1 {
		t.Errorf("got the files %v, want only site.pem", files)
	}
	return string(testutil.Must(os.ReadFile(filepath.Join(dir, "secrets/tls/site.pem")))), string(out), err
}

// writeExpiredCertificate writes expired.pem and expired.key. Not every version of openssl can issue them.
func writeExpiredCertificate(t *testing.T, dir string) {
	t.Helper()
	key := testutil.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "expired"},
		NotAfter:              time.Now().Add(-time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}

	for name, block := range map[string]*pem.Block{
		"expired.pem": {
			Type:  "CERTIFICATE",
			Bytes: testutil.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)),
		},
		"expired.key": {
			Type:  "PRIVATE KEY",
			Bytes: testutil.Must(x509.MarshalPKCS8PrivateKey(key)),
		},
	} {
		writeFile(t, filepath.Join(dir, name), string(pem.EncodeToMemory(block)))
	}
}
