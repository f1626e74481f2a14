package keys

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
)

const (
	minRSABits = 2048 // NIST SP 800-131A forbids shorter ones
	maxRSABits = 8192 // verification cost grows quadratically

	// maxTriedKeys is the most keys that may match one token, since each costs a signature check. Several keys match if
	// they share a kid, or if the token has no kid. (OpenID Connect Core, section 10.1, allows a token without kid only
	// if there is a single key.)
	maxTriedKeys = 8
)

// key is a verification key with its allowed algorithms.
type key struct {
	id         string // kid; an empty one matches all tokens
	algorithms []string
	material   any // []byte, *rsa.PublicKey, *ecdsa.PublicKey or ed25519.PublicKey

	certificate *x509.Certificate // nil unless the key comes from a certificate
}

// newKey checks a public key, and allows it for one algorithm. If algorithm is "", it allows all algorithms of the
// key's family.
func newKey(id, algorithm string, material any) (key, error) {
	if err := checkStrength(material); err != nil {
		return key{}, err
	}

	allowed := familyOfKey(material).algorithms()
	if algorithm != "" {
		if !slices.Contains(allowed, algorithm) {
			return key{}, fmt.Errorf("does not support the algorithm %.20q", algorithm)
		}
		allowed = []string{algorithm}
	}
	return key{id: id, algorithms: allowed, material: material}, nil
}

// checkStrength rejects weak, invalid and unsupported keys.
func checkStrength(material any) error {
	switch k := material.(type) {
	case *rsa.PublicKey:
		if bits := k.N.BitLen(); bits < minRSABits || bits > maxRSABits {
			return fmt.Errorf("is an RSA key of %d bits, allowed: %d to %d", bits, minRSABits, maxRSABits)
		}
		if k.E < 3 || k.E%2 == 0 {
			return fmt.Errorf("is an RSA key with the invalid exponent %d", k.E)
		}
	case *ecdsa.PublicKey:
		if _, err := k.ECDH(); err != nil {
			return errors.New("is not a point on its curve")
		}
	}

	if familyOfKey(material) == familyNone {
		return fmt.Errorf("has an unsupported type (%T)", material)
	}
	return nil
}

// candidates returns the keys that match the algorithm and kid of a token.
func candidates(keys []key, algorithm, id string) []any {
	var found []any
	for _, k := range keys {
		matchesID := id == "" || k.id == "" || k.id == id
		if matchesID && slices.Contains(k.algorithms, algorithm) {
			found = append(found, k.material)
		}
	}
	return found
}

// unreadableError marks the error of a block that cannot be read, as opposed to a key that is read and then refused.
type unreadableError struct{ error }

func (e unreadableError) Unwrap() error { return e.error }

// parsePEM parses public keys. A line "kid: NAME" directly above a key sets its ID. A key without ID matches every kid.
// An invalid key does not affect the others, so parsePEM can return both keys and an error that says why some are
// missing.
func parsePEM(text []byte) ([]key, error) {
	var keys []key
	var problems []error
	for i, block := range certfile.Blocks(text) {
		k, err := parseKeyBlock(block)
		if errors.Is(err, certfile.ErrIncomplete) {
			return nil, fmt.Errorf("key %d: %w", i+1, err) // somebody may still be writing the file
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("key %d: %w", i+1, err))
			continue
		}
		keys = append(keys, k)
	}

	keys = leavesOnly(keys)
	if len(keys) == 0 {
		problems = append(problems, errors.New("must contain a public key in PEM, got none"))
	}
	return keys, errors.Join(problems...)
}

func parseKeyBlock(block certfile.Block) (key, error) {
	if block.Err != nil {
		return key{}, unreadableError{block.Err}
	}

	id := kidComment(block.TextBefore)
	var material any
	var err error
	switch block.Type {
	case "PUBLIC KEY":
		material, err = x509.ParsePKIXPublicKey(block.Bytes)
	case "RSA PUBLIC KEY":
		material, err = x509.ParsePKCS1PublicKey(block.Bytes)
	case "CERTIFICATE":
		return parseCertificate(id, block.Bytes)
	default:
		return key{}, fmt.Errorf("must be a PUBLIC KEY or a CERTIFICATE, got %.40q", block.Type)
	}
	if err != nil {
		return key{}, unreadableError{errors.New("cannot be parsed as a public key")}
	}
	return newKey(id, "", material)
}

// parseCertificate takes the public key of a certificate. The operator has chosen this key, so neither the signature
// nor the expiry of the certificate matters.
func parseCertificate(id string, der []byte) (key, error) {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return key{}, unreadableError{fmt.Errorf("cannot be parsed as a certificate: %w", err)}
	}

	k, err := newKey(id, "", certificate.PublicKey)
	k.certificate = certificate
	return k, err
}

// leavesOnly removes the certificates that have issued another certificate in the list, which leaves the leaf of each
// chain. Otherwise the certificate authority's key would also be accepted for tokens. It compares issuer and subject
// names instead of reading IsCA, because openssl sets IsCA in every self-signed certificate.
func leavesOnly(keys []key) []key {
	authorities := map[string]bool{}
	for _, k := range keys {
		if c := k.certificate; c != nil && !bytes.Equal(c.RawIssuer, c.RawSubject) {
			authorities[string(c.RawIssuer)] = true
		}
	}

	return slices.DeleteFunc(keys, func(k key) bool {
		return k.certificate != nil && authorities[string(k.certificate.RawSubject)]
	})
}

// kidComment returns NAME if the last line of text is "kid: NAME", and "" otherwise.
func kidComment(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	id, named := strings.CutPrefix(strings.TrimSpace(lines[len(lines)-1]), "kid:")
	if !named {
		return ""
	}
	return strings.TrimSpace(id)
}
