package keys

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"slices"
)

// family is a type of key with its algorithms. A key is never used with algorithms of another
// family, so a public key cannot be misused as an HMAC secret.
type family int

const (
	familyNone family = iota
	familyHMAC
	familyRSA
	familyP256
	familyP384
	familyP521
	familyEd25519
)

// algorithms returns the signature algorithms of a family (RFC 7518, section 3.1, and RFC 8037).
func (f family) algorithms() []string {
	switch f {
	case familyHMAC:
		return []string{"HS256", "HS384", "HS512"}
	case familyRSA:
		return []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}
	case familyP256:
		return []string{"ES256"}
	case familyP384:
		return []string{"ES384"}
	case familyP521:
		return []string{"ES512"}
	case familyEd25519:
		return []string{"EdDSA"}
	}
	return nil
}

// Algorithms returns the supported algorithms. "none" is not supported.
func Algorithms() []string {
	var all []string
	for f := familyHMAC; f <= familyEd25519; f++ {
		all = append(all, f.algorithms()...)
	}
	return all
}

// CanonicalAlgorithm returns the name that this package uses for an algorithm. RFC 9864 has given EdDSA with the curve
// Ed25519 the name Ed25519. No other curve of EdDSA is supported, so the two names mean the same.
func CanonicalAlgorithm(name string) string {
	if name == "Ed25519" {
		return "EdDSA"
	}
	return name
}

// familyOf returns the family of an algorithm, or familyNone if it is not supported.
func familyOf(algorithm string) family {
	for f := familyHMAC; f <= familyEd25519; f++ {
		if slices.Contains(f.algorithms(), CanonicalAlgorithm(algorithm)) {
			return f
		}
	}
	return familyNone
}

// IsAsymmetric reports whether an algorithm needs a public key.
func IsAsymmetric(algorithm string) bool { return familyOf(algorithm) > familyHMAC }

// IsHMAC reports whether an algorithm needs a secret.
func IsHMAC(algorithm string) bool { return familyOf(algorithm) == familyHMAC }

// familyOfKey returns the family of a public key, or familyNone if it is not supported.
func familyOfKey(material any) family {
	switch k := material.(type) {
	case *rsa.PublicKey:
		return familyRSA
	case ed25519.PublicKey:
		return familyEd25519
	case *ecdsa.PublicKey:
		switch k.Curve {
		case elliptic.P256():
			return familyP256
		case elliptic.P384():
			return familyP384
		case elliptic.P521():
			return familyP521
		}
	}
	return familyNone
}

// MinSecret returns how many bytes an HMAC secret must have to be safe for all of these algorithms (RFC 7518, section
// 3.2).
func MinSecret(algorithms []string) int {
	switch {
	case slices.Contains(algorithms, "HS512"):
		return 64
	case slices.Contains(algorithms, "HS384"):
		return 48
	}
	return 32
}
