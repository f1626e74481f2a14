package certfile

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testkeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const bom = "\ufeff"

// samples are certificates and keys in PEM.
type samples struct {
	leaf, intermediate, root string
	key, otherKey            string // key belongs to leaf
}

func newSamples() samples {
	private := testkeys.Private()
	return samples{
		leaf:         newCertificate("leaf", private.P256),
		intermediate: newCertificate("intermediate", private.P384),
		root:         newCertificate("root", private.P521),
		key:          toPEM("PRIVATE KEY", testutil.Must(x509.MarshalPKCS8PrivateKey(private.P256))),
		otherKey:     toPEM("PRIVATE KEY", testutil.Must(x509.MarshalPKCS8PrivateKey(private.OtherP256))),
	}
}

// newCertificate returns a self-signed certificate with the serial number 0x7777.
func newCertificate(name string, key crypto.Signer) string {
	template := &x509.Certificate{SerialNumber: big.NewInt(0x7777), Subject: pkix.Name{CommonName: name}}
	der := testutil.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return toPEM("CERTIFICATE", der)
}

func withNegativeSerial(certificate string) string {
	der := strings.Replace(string(toDER(certificate)), "\x02\x02\x77\x77", "\x02\x02\x87\x77", 1)
	return toPEM("CERTIFICATE", []byte(der))
}

func toPEM(blockType string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der}))
}

func toDER(text string) []byte {
	block, _ := pem.Decode([]byte(text))
	return block.Bytes
}

func toUTF16(text string) string {
	return string(testutil.Must(binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(bom+text)))))
}

// A part in another encoding has no marker that could be found, so its certificate would be dropped silently.
func TestMixedEncodingsAreRefused(t *testing.T) {
	t.Parallel()
	const block = "-----BEGIN A-----\nAAAA\n-----END A-----\n"

	for name, text := range map[string]string{
		"UTF-8 after UTF-16": toUTF16(block) + block,
		"UTF-16 after UTF-8": block + toUTF16(block),
	} {
		blocks := Blocks([]byte(text))
		if len(blocks) != 2 || !errors.Is(blocks[1].Err, errEncoding) {
			t.Errorf("%s: got %+v, want a second block that names the encoding", name, blocks)
		}
	}
}

func withoutLine(text string, index int) string {
	return strings.Join(slices.Delete(strings.SplitAfter(text, "\n"), index, index+1), "")
}

func prefixLines(prefix, text string) string {
	return prefix + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n"+prefix) + "\n"
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Each file serves as the certificate file, as the key file and as a file of roots.
func TestFilesAsPeopleSaveThemGiveTheCleanResult(t *testing.T) {
	t.Parallel()
	s := newSamples()
	clean := s.leaf + s.intermediate + s.key
	const attributes = "Bag Attributes\n    localKeyID: 01 00\nsubject=CN = Soci\xe9t\xe9\n"
	parameters := toPEM("EC PARAMETERS", []byte("\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07"))
	sec1Key := toPEM("EC PRIVATE KEY", testutil.Must(x509.MarshalECPrivateKey(testkeys.Private().P256)))

	wantChain := [][]byte{toDER(s.leaf), toDER(s.intermediate)}
	wantRoots := x509.NewCertPool()
	wantRoots.AppendCertsFromPEM([]byte(clean))

	for name, text := range map[string]string{
		"the key last":                  clean,
		"the key first":                 s.key + s.leaf + s.intermediate,
		"a BOM at the start":            bom + clean,
		"a BOM before a later block":    s.leaf + bom + s.intermediate + bom + s.key,
		"CRLF":                          strings.ReplaceAll(clean, "\n", "\r\n"),
		"UTF-16 from PowerShell":        toUTF16(strings.ReplaceAll(clean, "\n", "\r\n")),
		"several files in UTF-16":       toUTF16(s.leaf) + toUTF16(s.intermediate) + toUTF16(s.key),
		"CR":                            strings.ReplaceAll(clean, "\n", "\r"),
		"text between the blocks":       attributes + s.leaf + attributes + s.intermediate + s.key + "-----\n",
		"EC PARAMETERS":                 parameters + sec1Key + s.leaf + s.intermediate,
		"no line break between blocks":  strings.TrimSpace(s.leaf) + strings.TrimSpace(s.intermediate) + s.key,
		"no line break at the end":      strings.TrimSpace(clean),
		"indented as in YAML":           prefixLines("    ", clean),
		"a block that is commented out": prefixLines("# ", s.root) + clean,
	} {
		t.Run(name, func(t *testing.T) {
			file := writeFile(t, "site.pem", text)

			pair, err := ReadKeyPair(file, file)
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(pair.Certificate, wantChain) {
				t.Errorf("got %d certificates, want the leaf and the intermediate of\n%s", len(pair.Certificate), text)
			}

			if roots, err := ReadRoots(file); err != nil || !roots.Equal(wantRoots) {
				t.Errorf("got other roots, or the error %v; want the leaf and the intermediate of\n%s", err, text)
			}
		})
	}
}

// Clients build their own path from what follows the leaf, and may accept what Go does not.
func TestCertificatesAfterTheLeafAreSentAsTheyAre(t *testing.T) {
	t.Parallel()
	s := newSamples()
	file := writeFile(t, "site.pem", s.leaf+s.root+withNegativeSerial(s.intermediate)+s.intermediate+s.key)

	pair, err := ReadKeyPair(file, file)

	if err != nil || len(pair.Certificate) != 4 {
		t.Errorf("got %v and the error %v, want 4 certificates", pair, err)
	}
}

func TestKeyPairErrorsNameTheFileTheCauseAndTheCure(t *testing.T) {
	t.Parallel()
	s := newSamples()
	legacyEncryptedKey := string(pem.EncodeToMemory(&pem.Block{
		Type:    "EC PRIVATE KEY",
		Headers: map[string]string{"Proc-Type": "4,ENCRYPTED", "DEK-Info": "AES-128-CBC,00"},
		Bytes:   toDER(s.key),
	}))
	const startOfPKCS12 = "\x30\x82\x04\x1a\x02\x01\x03\x30\x82\x03\xd0\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01"
	const (
		invalid   = "of the certificate file is invalid PEM: a part of it is missing or damaged; copy the file again"
		encrypted = "the key is encrypted; remove its passphrase with `openssl pkey"
	)

	tests := []struct{ name, certificate, key, want string }{
		{
			name:        "a chain that is cut off",
			certificate: s.leaf + s.intermediate[:200],
			key:         s.key,
			want:        "of the certificate file is incomplete PEM: the file ends in the middle of it; copy the whole",
		},
		{
			name:        "a cut block before a whole one",
			certificate: s.leaf + s.intermediate[:200] + s.root,
			key:         s.key,
			want:        invalid,
		},
		{
			name:        "line breaks that are escaped as in JSON",
			certificate: strings.ReplaceAll(s.leaf, "\n", `\n`),
			key:         s.key,
			want:        "is PEM on a single line; restore its line breaks",
		},
		{name: "a cut BEGIN line", certificate: s.leaf + "-----BEG\n" + s.root, key: s.key, want: invalid},
		{name: "a lost BEGIN line", certificate: s.leaf + withoutLine(s.intermediate, 0), key: s.key, want: invalid},
		{name: "a lost line of base64", certificate: s.leaf + withoutLine(s.root, 3), key: s.key, want: invalid},
		{
			name:        "the intermediate first",
			certificate: s.intermediate + s.leaf,
			key:         s.key,
			want:        "the certificates are in the wrong order: the key belongs to the one at line",
		},
		{
			name:        "a key that is encrypted with PKCS#8",
			certificate: s.leaf,
			key:         toPEM("ENCRYPTED PRIVATE KEY", toDER(s.key)),
			want:        encrypted,
		},
		{name: "a key with Proc-Type", certificate: s.leaf, key: legacyEncryptedKey, want: encrypted},
		{
			name:        "a certificate in DER",
			certificate: string(toDER(s.leaf)),
			key:         s.key,
			want:        "line 1 of the certificate file is binary DER, not PEM; convert a certificate with `openssl",
		},
		{
			name:        "an intermediate in DER",
			certificate: s.leaf + string(toDER(s.intermediate)),
			key:         s.key,
			want:        "of the certificate file is binary DER",
		},
		{name: "a key in DER", certificate: s.leaf, key: string(toDER(s.key)), want: "of the key file is binary DER"},
		{
			name:        "PKCS#12",
			certificate: startOfPKCS12,
			key:         startOfPKCS12,
			want:        "is binary PKCS#12 (.p12 or .pfx), not PEM; convert it with `openssl pkcs12",
		},
		{
			name:        "a chain in PKCS#7",
			certificate: s.leaf + toPEM("PKCS7", toDER(s.intermediate)),
			key:         s.key,
			want:        "has the type PKCS7, not CERTIFICATE; convert it with `openssl pkcs7",
		},
		{name: "swapped files", certificate: s.key, key: s.leaf, want: "the key file the certificate; swap them"},
		{name: "another key", certificate: s.leaf, key: s.otherKey, want: "does not match the certificate; use"},
		{name: "a damaged key", certificate: s.leaf, key: withoutLine(s.key, 2), want: "of the key file is damaged"},
		{
			name:        "a key in one line",
			certificate: s.leaf,
			key:         strings.ReplaceAll(s.key, "\n", `\n`),
			want:        "line 1 of the key file is PEM on a single line",
		},
		{name: "no certificate", certificate: "", key: s.key, want: "must contain a PEM block CERTIFICATE"},
		{name: "no key", certificate: s.leaf, key: s.leaf, want: "must contain a PEM block PRIVATE KEY"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			certFile := writeFile(t, "site.crt", test.certificate)
			keyFile := writeFile(t, "site.key", test.key)

			_, err := ReadKeyPair(certFile, keyFile)

			if err == nil {
				t.Fatalf("got no error, want %q", test.want)
			}
			for _, want := range []string{certFile, keyFile, test.want} {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("got %q, want %q in it", err, want)
				}
			}
			if startOfKey := strings.Split(s.key, "\n")[1][:8]; strings.Contains(err.Error(), startOfKey) {
				t.Errorf("got %q, which quotes the key", err)
			}
		})
	}
}

func TestKeyInPlaceOfItsFileNameIsNotPrinted(t *testing.T) {
	t.Parallel()
	s := newSamples()

	_, err := ReadKeyPair(writeFile(t, "site.crt", s.leaf), s.key)

	const want = "must be the name of a file, got PEM text; save the text in a file"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestRootsThatCannotBeReadAreAnError(t *testing.T) {
	t.Parallel()
	s := newSamples()

	tests := []struct{ name, text, want string }{
		{"cut off", s.root + s.intermediate[:200], "ca.pem is incomplete PEM"},
		{"damaged", "# ours\n\n" + withoutLine(s.intermediate, 3) + s.root, "the block at line 3 of "},
		{"DER", string(toDER(s.root)), "ca.pem is binary DER"},
		{"OpenSSL's trust format", s.root + toPEM("TRUSTED CERTIFICATE", toDER(s.leaf)), "`openssl x509 -in FILE`"},
		{"no root that Go accepts", withNegativeSerial(s.root), "is not supported: x509: negative serial number"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := ReadRoots(writeFile(t, "ca.pem", test.text))

			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}

// The bundles of operating systems have had such a root.
func TestRootWithANegativeSerialDoesNotSpoilItsBundle(t *testing.T) {
	t.Parallel()
	s := newSamples()
	want := x509.NewCertPool()
	want.AppendCertsFromPEM([]byte(s.root))

	got, err := ReadRoots(writeFile(t, "ca.pem", withNegativeSerial(s.intermediate)+s.root))

	if err != nil || !got.Equal(want) {
		t.Errorf("got other roots, or the error %v; want the one that Go accepts", err)
	}
}

func TestChainThatIsCutAnywhereInABlockNeverReplacesAGoodOne(t *testing.T) {
	t.Parallel()
	s := newSamples()
	certFile := writeFile(t, "site.crt", s.leaf+s.intermediate)
	var failure error
	reloader := testutil.Must(NewReloader(certFile, writeFile(t, "site.key", s.key), func(err error) { failure = err }))
	good := reloader.Certificate()

	for length := 1; length < len(strings.TrimSpace(s.intermediate)); length++ {
		failure = nil
		if err := os.WriteFile(certFile, []byte(s.leaf+s.intermediate[:length]), 0o600); err != nil {
			t.Fatal(err)
		}
		touch(t, reloader, certFile)

		if reloader.Certificate() != good || failure == nil {
			t.Fatalf("a chain that ends with %q is loaded, or no error is reported", s.intermediate[:length])
		}
	}
}

// Whatever the standard library reads is either read too, or reported.
func FuzzBlocks(f *testing.F) {
	s := newSamples()
	f.Add(s.leaf + "text\n" + s.key)
	f.Add(s.leaf[:100] + s.key + "-----BEG")
	f.Add(toUTF16(s.leaf))

	f.Fuzz(func(t *testing.T, text string) {
		blocks := Blocks([]byte(text))

		standard, _ := pem.Decode([]byte(text))
		if standard != nil && len(blocks) == 0 {
			t.Errorf("got no block in %q, want one of the type %q", text, standard.Type)
		}
	})
}
