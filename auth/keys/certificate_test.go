package keys

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"reflect"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
)

// A key file may contain certificates. Of a chain, only the leaf may verify tokens, and not its certificate authority.
func TestCertificateAsPublicKey(t *testing.T) {
	t.Parallel()
	issuerKey := testkeys.Private().P256
	rootKey := testkeys.Private().OtherP256

	certificate := func(subject, signedBy string, key, signer crypto.Signer) []byte {
		template := &x509.Certificate{Subject: pkix.Name{CommonName: subject}, IsCA: true, BasicConstraintsValid: true}
		parent := &x509.Certificate{Subject: pkix.Name{CommonName: signedBy}}
		der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
		if err != nil {
			t.Fatal(err)
		}
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
	selfSigned := certificate("issuer", "issuer", issuerKey, issuerKey)
	leaf := certificate("issuer", "root", issuerKey, rootKey)
	root := certificate("root", "root", rootKey, rootKey)

	f := func(name string, text []byte, want []any) {
		t.Helper()
		keys, err := parsePEM(text)
		got := candidates(keys, "ES256", "") // the keys that a token without a kid is tried with
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v and the error %v, want %v", name, got, err, want)
		}
	}

	onlyIssuerKey := []any{issuerKey.Public()}
	f("self-signed", selfSigned, onlyIssuerKey)
	f("chain", slices.Concat(leaf, root), onlyIssuerKey)
	f("reversed chain", slices.Concat(root, leaf), onlyIssuerKey)

	// Two self-signed certificates with the same name are no chain, so both keys count.
	next := certificate("issuer", "issuer", rootKey, rootKey)
	f("rotation", slices.Concat(selfSigned, next), []any{issuerKey.Public(), rootKey.Public()})
}
