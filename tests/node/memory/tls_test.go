//go:build !race

package memory

import (
	"bytes"
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This file builds the TLS messages that crypto/tls would never send (RFC 8446), and client certificates.

const (
	handshakeRecord = 22
	encryptedRecord = 23
	maxRecord       = 16 << 10
)

// vector returns the parts with their total length in front, which takes lengthBytes.
func vector(lengthBytes int, parts ...[]byte) []byte {
	content := slices.Concat(parts...)
	length := []byte{byte(len(content) >> 16), byte(len(content) >> 8), byte(len(content))}
	return append(length[3-lengthBytes:], content...)
}

// extension returns a TLS extension with its type and length.
func extension(kind byte, parts ...[]byte) []byte {
	return append([]byte{0, kind}, vector(2, parts...)...)
}

// records splits a handshake message into unencrypted records.
func records(message []byte) (all []byte) {
	for part := range slices.Chunk(message, maxRecord) {
		all = append(all, handshakeRecord, 3, 3)
		all = append(all, vector(2, part)...)
	}
	return all
}

// clientHello returns a valid ClientHello for one version of TLS, with one more extension.
func clientHello(version uint16, last []byte) []byte {
	x25519 := []byte{0, 29}
	random := bytes.Repeat([]byte{9}, 32)

	hello := vector(3,
		[]byte{3, 3},
		random,
		vector(1), // session ID
		vector(2, []byte{0x13, 0x01, 0xc0, 0x2b}), // AES-128-GCM for both versions
		vector(1, []byte{0}),                      // no compression
		vector(2,
			extension(10, vector(2, x25519, []byte{0, 23})),     // supported_groups
			extension(13, vector(2, []byte{4, 3, 8, 7})),        // signature_algorithms: ECDSA and Ed25519
			extension(43, vector(1, []byte{3, byte(version)})),  // supported_versions
			extension(51, vector(2, x25519, vector(2, random))), // key_share
			last,
		),
	)
	return records(append([]byte{1}, hello...))
}

// protocolNames returns an ALPN extension with n names of one byte, and one that the node knows.
func protocolNames(n int) []byte {
	return extension(16, vector(2, bytes.Repeat([]byte{1, 'a'}, n), vector(1, []byte("h2"))))
}

// binders returns a pre_shared_key extension with n binders of one byte. No other list takes more memory per byte.
func binders(n int) []byte {
	identity := []byte{0, 1, 'a', 0, 0, 0, 0}
	return extension(41, vector(2, identity), vector(2, bytes.Repeat([]byte{1, 'a'}, n)))
}

// unfinishedCertificate returns the first bytes of a Certificate message of 256 KiB.
func unfinishedCertificate(size int) []byte { return append([]byte{11, 4, 0, 0}, filler[:size]...) }

// sendAfterHandshake completes a TLS 1.3 handshake, and then sends another handshake message.
func sendAfterHandshake(n *node, message []byte) error {
	socket, err := n.dial(n.addr)
	if err != nil {
		return err
	}
	var keyLog bytes.Buffer
	conn := tls.Client(socket, &tls.Config{InsecureSkipVerify: true, KeyLogWriter: &keyLog})
	if err := conn.Handshake(); err != nil {
		return err
	}

	// Derive the client's traffic key (section 7.3).
	line := regexp.MustCompile(`CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)`).FindStringSubmatch(keyLog.String())
	secret := testutil.Must(hex.DecodeString(line[1]))
	expand := func(label string, size int) []byte {
		info := slices.Concat([]byte{0, byte(size)}, vector(1, []byte("tls13 "+label)), vector(1))
		return testutil.Must(hkdf.Expand(sha256.New, secret, string(info), size))
	}
	aead := testutil.Must(cipher.NewGCM(testutil.Must(aes.NewCipher(expand("key", 16)))))
	if conn.ConnectionState().CipherSuite == tls.TLS_CHACHA20_POLY1305_SHA256 {
		aead = testutil.Must(chacha20poly1305.New(expand("key", 32)))
	}

	// Encrypt the records (section 5.2).
	var sealed [][]byte
	for part := range slices.Chunk(message, maxRecord) {
		nonce := expand("iv", 12)
		nonce[11] ^= byte(len(sealed))

		content := append(slices.Clone(part), handshakeRecord)
		size := len(content) + aead.Overhead()
		header := []byte{encryptedRecord, 3, 3, byte(size >> 8), byte(size)}
		sealed = append(sealed, aead.Seal(slices.Clone(header), nonce, content, header))
	}
	push(socket, sealed...)
	return nil
}

var (
	rootKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

	// root is the certificate authority that nodes trust for client certificates.
	root = sync.OnceValue(func() *x509.Certificate {
		template := certificateTemplate("root")
		return sign(template, rootKey, template, rootKey)
	})
)

// certificateTemplate returns a template for a certificate authority of realistic size.
func certificateTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotAfter:              time.Now().Add(24 * time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,

		// Real certificates have some hundred bytes of names, policies and URLs.
		CRLDistributionPoints: []string{"http://ca.example/" + long(700)},
	}
}

// sign returns a certificate for key that ca has issued.
func sign(template *x509.Certificate, key crypto.Signer, ca *x509.Certificate, caKey crypto.Signer) *x509.Certificate {
	der := testutil.Must(x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey))
	return testutil.Must(x509.ParseCertificate(der))
}

// writeRoot writes the certificate of [root] to a directory.
func writeRoot(t *testing.T, dir string) (file string) {
	t.Helper()
	file = filepath.Join(dir, "root.crt")
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root().Raw})
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// clientChain returns a chain of certificates below the root, which all have the same key.
func clientChain(length int, key crypto.Signer) tls.Certificate {
	chain := tls.Certificate{PrivateKey: key}

	ca := root()
	var caKey crypto.Signer = rootKey
	for i := range length {
		ca = sign(certificateTemplate(fmt.Sprint("level ", i)), key, ca, caKey)
		caKey = key
		chain.Certificate = slices.Insert(chain.Certificate, 0, ca.Raw)
	}
	return chain
}
