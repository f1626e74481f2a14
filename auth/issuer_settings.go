package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
)

// issuerSettings describe the settings of an issuer, so that the access log can say why a token was rejected. Each
// description is an error with a text such as "jwt.audience is shop". None contains a secret.
type issuerSettings struct {
	accepted []string // the accepted algorithms

	algorithms, secrets, publicKeys, issuer, audience, leeway error
}

func newIssuerSettings(c Config, path string) issuerSettings {
	describe := func(key, value string) error { return setting.Errorf("%s %s", setting.Path(path+key), value) }

	url, _, _ := strings.Cut(c.JWKSURL, "?") // a query can contain a secret
	publicKeys := describe("public_key_file", "and jwks_url are not set")
	switch {
	case c.PublicKeyFile != "" && url != "":
		publicKeys = describe("public_key_file", "is "+c.PublicKeyFile+", "+path+"jwks_url is "+url)
	case c.PublicKeyFile != "":
		publicKeys = describe("public_key_file", "is "+c.PublicKeyFile)
	case url != "":
		publicKeys = describe("jwks_url", "is "+url)
	}

	secrets := fmt.Sprintf("has %d keys", len(c.Secret))
	if len(c.Secret) == 1 {
		secrets = "has 1 key"
	}

	return issuerSettings{
		accepted:   c.canonicalAlgorithms(),
		algorithms: describe("algorithms", "is ["+strings.Join(c.Algorithms, ", ")+"]"),
		secrets:    describe("secret", secrets),
		publicKeys: publicKeys,
		issuer:     describe("issuer", "is "+c.Issuer),
		audience:   describe("audience", "is "+strings.Join(c.Audience, " or ")),
		leeway:     describe("leeway_s", fmt.Sprint("is ", c.LeewayS)),
	}
}

// explain appends to a parser error the setting that caused it, such as "jwt.audience is shop", for the access log. It
// returns err unchanged if no setting is responsible.
func (s *issuerSettings) explain(token *jwt.Token, err error) error {
	var cause error
	switch {
	case token.Method == nil: // the token is malformed
		return err
	case !slices.Contains(s.accepted, token.Method.Alg()):
		cause = s.algorithms
	case isUnverified(err) && keys.IsAsymmetric(token.Method.Alg()):
		cause = s.publicKeys
	case isUnverified(err):
		cause = s.secrets
	case errors.Is(err, jwt.ErrTokenInvalidIssuer), lacksClaim(err, "iss"):
		cause = s.issuer
	case errors.Is(err, jwt.ErrTokenInvalidAudience), lacksClaim(err, "aud"):
		cause = s.audience
	case errors.Is(err, jwt.ErrTokenNotValidYet), errors.Is(err, jwt.ErrTokenUsedBeforeIssued):
		cause = s.leeway
	default:
		return err
	}
	return fmt.Errorf("%w; %w", err, cause)
}

// lacksClaim reports whether err says that a required claim is missing. It has to match the message, because the
// library has one error for all missing claims.
func lacksClaim(err error, claim string) bool {
	return errors.Is(err, jwt.ErrTokenRequiredClaimMissing) && strings.Contains(err.Error(), claim+" claim is required")
}
