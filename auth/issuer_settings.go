package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
)

// issuerSettings describe the settings of an issuer for the access log, each as in "jwt.audience is shop".
// They contain no secret.
type issuerSettings struct {
	accepted []string // algorithms

	algorithms, secrets, publicKeys, issuer, audience, leeway string
}

func newIssuerSettings(c Config, path string) issuerSettings {
	var sources []string
	if c.PublicKeyFile != "" {
		sources = append(sources, path+"public_key_file is "+c.PublicKeyFile)
	}
	if c.JWKSURL != "" {
		url, _, _ := strings.Cut(c.JWKSURL, "?") // a query can contain a secret
		sources = append(sources, path+"jwks_url is "+url)
	}
	if len(sources) == 0 {
		sources = append(sources, path+"public_key_file and jwks_url are not set")
	}
	secrets := fmt.Sprintf("%ssecret has %d keys", path, len(c.Secret))
	if len(c.Secret) == 1 {
		secrets = path + "secret has 1 key"
	}
	return issuerSettings{
		accepted: c.Algorithms, algorithms: path + "algorithms is [" + strings.Join(c.Algorithms, ", ") + "]",
		secrets: secrets, publicKeys: strings.Join(sources, ", "),
		issuer: path + "issuer is " + c.Issuer, audience: path + "audience is " + c.Audience, leeway: fmt.Sprintf("%sleeway_s is %d", path, c.LeewayS),
	}
}

// explain adds the setting that made the parser reject a token, if there is one.
func (s *issuerSettings) explain(token *jwt.Token, err error) error {
	var setting string
	isUnverified := errors.Is(err, jwt.ErrTokenSignatureInvalid) || errors.Is(err, keys.ErrNoKey) || errors.Is(err, ErrUnavailable)
	switch {
	case token.Method == nil: // the token is malformed
		return err
	case !slices.Contains(s.accepted, token.Method.Alg()):
		setting = s.algorithms
	case isUnverified && keys.IsAsymmetric(token.Method.Alg()):
		setting = s.publicKeys
	case isUnverified:
		setting = s.secrets
	case errors.Is(err, jwt.ErrTokenInvalidIssuer), lacksClaim(err, "iss"):
		setting = s.issuer
	case errors.Is(err, jwt.ErrTokenInvalidAudience), lacksClaim(err, "aud"):
		setting = s.audience
	case errors.Is(err, jwt.ErrTokenNotValidYet), errors.Is(err, jwt.ErrTokenUsedBeforeIssued):
		setting = s.leeway
	default:
		return err
	}
	return fmt.Errorf("%w; %s", err, setting)
}

// lacksClaim matches the error message, because the library has one error for all missing claims.
func lacksClaim(err error, claim string) bool {
	return errors.Is(err, jwt.ErrTokenRequiredClaimMissing) && strings.Contains(err.Error(), claim+" claim is required")
}
