package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"
)

// The JWT library does not know "alg": "Ed25519", which is the name that RFC 9864 gives EdDSA with that curve. It stops
// parsing such a token after the header and the claims, so the functions in this file do the rest. Registering the name
// with the library would be shorter, but would change what every other parser accepts in a program that imports the
// gateway.

// stoppedAtEd25519 reports whether the library has decoded a token, and found the algorithm Ed25519. parsed and err are
// the library's results.
func stoppedAtEd25519(parsed *jwt.Token, err error) bool {
	return parsed != nil && parsed.Header["alg"] == "Ed25519" && !errors.Is(err, jwt.ErrTokenMalformed)
}

// parseUnverified reads the claims of a token without verifying its signature.
func parseUnverified(token string, claims *rawClaims) error {
	parsed, _, err := jwt.NewParser().ParseUnverified(token, claims)
	if stoppedAtEd25519(parsed, err) {
		return nil
	}
	return err
}

// keyFinder returns the keys that may have signed a token.
type keyFinder func(*jwt.Token) (jwt.VerificationKeySet, error)

// parse parses a token, and checks its algorithm and its signature. The claims of the result are [rawClaims].
func (i *issuer) parse(token string, keysFor keyFinder) (*jwt.Token, error) {
	parsed, err := i.parser.ParseWithClaims(token, &rawClaims{}, func(t *jwt.Token) (any, error) { return keysFor(t) })
	if stoppedAtEd25519(parsed, err) {
		return parsed, i.verifyEd25519(parsed, keysFor)
	}
	return parsed, err
}

// verifyEd25519 checks the signature of a token as if its algorithm were EdDSA, and so only with Ed25519 keys. Its
// errors wrap the same errors as the library's.
func (i *issuer) verifyEd25519(token *jwt.Token, keysFor keyFinder) error {
	signed, encodedSignature, _ := strings.CutLast(token.Raw, ".")
	signature, err := i.parser.DecodeSegment(encodedSignature)
	if err != nil {
		return fmt.Errorf("%w: cannot decode the signature: %w", jwt.ErrTokenMalformed, err)
	}

	token.Method = jwt.SigningMethodEdDSA
	if !slices.Contains(i.settings.accepted, token.Method.Alg()) {
		return fmt.Errorf("%w: the algorithm Ed25519 is not accepted", jwt.ErrTokenSignatureInvalid)
	}

	candidates, err := keysFor(token)
	if err != nil {
		return fmt.Errorf("%w: %w", jwt.ErrTokenUnverifiable, err)
	}

	for _, key := range candidates.Keys {
		if token.Method.Verify(signed, signature, key) == nil {
			return nil
		}
	}
	return fmt.Errorf("%w: %w", jwt.ErrTokenSignatureInvalid, jwt.ErrEd25519Verification)
}
