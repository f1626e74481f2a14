package transport

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
)

const (
	minKey = 16 // bytes

	// certName is the name in the certificates of all members. Only their keys differ.
	certName = "gossip"
)

// Keys are the secrets that members of the cluster share. A member uses the first key to prove that it belongs to the
// cluster, and accepts members that use any of the keys. Each key has at least 16 bytes. Errors and logs never contain
// a key.
type Keys = secret.List

// ValidateKeys returns an error for each invalid key.
func ValidateKeys(k Keys) error {
	var errs []error
	for i, key := range k {
		if len(key) < minKey {
			field := check.Element("secret_key", i, len(k))
			errs = append(errs, check.Errorf(field, "must be at least %d bytes, got %d", minKey, len(key)))
		}
	}
	return errors.Join(errs...)
}

// tlsConfig returns the TLS configuration of all gossip connections, or nil without keys. Both sides present a
// certificate, which is derived from the key, so that only holders of the key can create it.
func tlsConfig(k Keys) (*tls.Config, error) {
	if len(k) == 0 {
		return nil, nil
	}

	// Iterate backward, so that own is the first key's certificate when the loop is done.
	accepted := x509.NewCertPool()
	var own tls.Certificate
	for i, key := range slices.Backward(k) {
		var err error
		own, err = certificate(key)
		if err != nil {
			return nil, fmt.Errorf("cannot use key %d: %w", i, err)
		}
		accepted.AddCert(own.Leaf)
	}

	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{own},
		ServerName:             certName,
		RootCAs:                accepted,
		ClientCAs:              accepted,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		SessionTicketsDisabled: true, // a member must prove each time that it has the key
	}, nil
}

// accepts reports whether the client certificate of an established incoming connection is valid under conf. It is used
// to check the connection again after the keys were replaced.
func accepts(conf *tls.Config, conn net.Conn) bool {
	secure, isTLS := conn.(*tlslimit.Conn)
	if !isTLS || conf == nil {
		return false
	}

	options := x509.VerifyOptions{Roots: conf.ClientCAs, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	_, err := secure.ConnectionState().PeerCertificates[0].Verify(options)
	return err == nil
}

// certificate derives a self-signed certificate and its Ed25519 private key from a cluster key. The derivation is
// deterministic, so all members with the same cluster key trust each other's certificates.
func certificate(key secret.String) (tls.Certificate, error) {
	seed, err := hkdf.Key(sha256.New, []byte(key), nil, certName, ed25519.SeedSize)
	if err != nil {
		return tls.Certificate{}, err
	}
	private := ed25519.NewKeyFromSeed(seed)

	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		DNSNames:              []string{certName},
		NotBefore:             time.Unix(0, 0),
		NotAfter:              time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		IsCA:                  true, // self-signed
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		return tls.Certificate{}, err
	}

	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}, err
}

// Keyring contains the keys in use. The zero value has none.
type Keyring struct {
	tls atomic.Pointer[tls.Config] // nil if gossip is not encrypted

	mu   sync.Mutex // guards keys
	keys Keys
}

// Replace sets the keys for new connections. changed is false if they are the same as before.
func (k *Keyring) Replace(keys Keys) (changed bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()

	if slices.Equal(k.keys, keys) {
		return false, nil
	}
	conf, err := tlsConfig(keys)
	if err != nil {
		return false, err
	}

	k.keys = slices.Clone(keys)
	k.tls.Store(conf)
	return true, nil
}
