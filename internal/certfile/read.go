package certfile

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/textfile"
)

// errNotAFileName replaces the errors that would print the name of a file, which in this case may be a private key.
var errNotAFileName = errors.New("must be the name of a file, got PEM text; save the text in a file")

// ReadRoots reads trusted root certificates. Without a file name it returns nil, which in [tls.Config] means the
// system's roots.
//
// It leaves out a certificate that is intact but that package x509 refuses, such as one with a negative serial number.
// The bundles of operating systems have had such roots, and their users cannot repair them.
func ReadRoots(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	if strings.Contains(file, beginMarker) {
		return nil, errNotAFileName
	}

	blocks, err := readBlocks(file, file)
	if err != nil {
		return nil, fmt.Errorf("cannot read root certificates: %w", err)
	}
	certificates := certificateBlocks(blocks)
	if len(certificates) == 0 {
		return nil, fmt.Errorf("must contain a PEM certificate, found none in %s", file)
	}

	roots := x509.NewCertPool()
	var refusals []error
	for _, block := range certificates {
		certificate, err := parseCertificate(block, file)
		if err != nil {
			refusals = append(refusals, err)
			continue
		}
		roots.AddCert(certificate)
	}
	if len(refusals) == len(certificates) {
		return nil, fmt.Errorf("cannot read root certificates: %w", refusals[0])
	}
	return roots, nil
}

// ReadKeyPair reads a certificate with its chain, and its private key. Both can be in the same file. The certificate
// must come first, and those after it are sent as they are. Errors never quote the files.
func ReadKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	if strings.Contains(certFile, beginMarker) || strings.Contains(keyFile, beginMarker) {
		return nil, errNotAFileName
	}

	pair, err := readKeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot use the certificate in %s with the key in %s: %w", certFile, keyFile, err)
	}
	return pair, nil
}

func readKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	const certFileInErrors = "the certificate file"

	inCertFile, err := readBlocks(certFile, certFileInErrors)
	if err != nil {
		return nil, err
	}
	inKeyFile, err := readBlocks(keyFile, "the key file")
	if err != nil {
		return nil, err
	}

	chain := certificateBlocks(inCertFile)
	keyIndex := slices.IndexFunc(inKeyFile, isPrivateKey)
	switch {
	case len(chain) == 0 && slices.ContainsFunc(inCertFile, isPrivateKey) && len(certificateBlocks(inKeyFile)) > 0:
		return nil, errors.New("the certificate file has the key, and the key file the certificate; swap them")
	case len(chain) == 0:
		return nil, errors.New("the certificate file must contain a PEM block CERTIFICATE, found none")
	case keyIndex < 0:
		return nil, errors.New("the key file must contain a PEM block PRIVATE KEY, found none")
	}

	key, err := parsePrivateKey(inKeyFile[keyIndex])
	if err != nil {
		return nil, err
	}
	leaf, err := parseCertificate(chain[0], certFileInErrors)
	if err != nil {
		return nil, err
	}
	if !isKeyOf(key, leaf) {
		return nil, explainMismatch(key, chain)
	}

	pair := &tls.Certificate{PrivateKey: key, Leaf: leaf}
	for _, block := range chain {
		pair.Certificate = append(pair.Certificate, block.Bytes)
	}
	return pair, nil
}

// readBlocks returns the blocks of a file, or an error if any cannot be read. Errors call the file by its description.
func readBlocks(file, description string) ([]Block, error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}

	blocks := Blocks(text)
	for _, block := range blocks {
		if err := checkBlock(block); err != nil {
			return nil, fmt.Errorf("the block at line %d of %s %w", block.Line, description, err)
		}
	}
	return blocks, nil
}

// checkBlock returns an error if a block is damaged, or has certificates in a format that would be ignored. Other
// types, such as EC PARAMETERS, do no harm.
func checkBlock(block Block) error {
	switch block.Type {
	case "CERTIFICATE":
		// A block that has lost whole lines is still valid base64. These are the fields of RFC 5280, section 4.1.
		var outline struct {
			Content   asn1.RawValue
			Algorithm pkix.AlgorithmIdentifier
			Signature asn1.BitString
		}
		if rest, err := asn1.Unmarshal(block.Bytes, &outline); err != nil || len(rest) > 0 {
			return errInvalid
		}
	case "TRUSTED CERTIFICATE", "X509 CERTIFICATE":
		return fmt.Errorf("has the type %s, not CERTIFICATE; convert it with `openssl x509 -in FILE`", block.Type)
	case "PKCS7":
		return errors.New("has the type PKCS7, not CERTIFICATE; convert it with `openssl pkcs7 -print_certs -in FILE`")
	}
	return block.Err
}

func certificateBlocks(blocks []Block) []Block {
	return slices.DeleteFunc(slices.Clone(blocks), func(block Block) bool { return block.Type != "CERTIFICATE" })
}

func isPrivateKey(block Block) bool { return strings.HasSuffix(block.Type, "PRIVATE KEY") }

func parseCertificate(block Block, fileDescription string) (*x509.Certificate, error) {
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("the certificate at line %d of %s is not supported: %w; have it issued again",
			block.Line, fileDescription, err)
	}
	return certificate, nil
}

// parsePrivateKey parses a key in PKCS#8, PKCS#1 or SEC 1. Like package tls, it tries all three, whatever the type of
// the block says.
func parsePrivateKey(block Block) (crypto.Signer, error) {
	if block.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED") {
		return nil, errors.New("the key is encrypted; remove its passphrase with `openssl pkey -in FILE -out NEW_FILE`")
	}

	if key, err := x509.ParsePKCS8PrivateKey(block.Bytes); err == nil {
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
	}
	if key, err := x509.ParsePKCS1PrivateKey(block.Bytes); err == nil {
		return key, nil
	}
	if key, err := x509.ParseECPrivateKey(block.Bytes); err == nil {
		return key, nil
	}
	return nil, fmt.Errorf("the key at line %d of the key file is damaged or not supported; "+
		"use an RSA, ECDSA or Ed25519 key in PKCS#8, PKCS#1 or SEC 1", block.Line)
}

func isKeyOf(key crypto.Signer, certificate *x509.Certificate) bool {
	public, ok := key.Public().(interface {
		Equal(other crypto.PublicKey) bool
	})
	return ok && public.Equal(certificate.PublicKey)
}

// explainMismatch returns the error for a key that does not belong to the first certificate of a chain.
func explainMismatch(key crypto.Signer, chain []Block) error {
	for _, block := range chain[1:] {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil && isKeyOf(key, certificate) {
			return fmt.Errorf("the certificates are in the wrong order: the key belongs to the one at line %d; "+
				"move it to the top, before the intermediates", block.Line)
		}
	}
	return errors.New("the key does not match the certificate; use the key with which the certificate was requested")
}
