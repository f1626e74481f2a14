package auth

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
)

// The request of a [DryRun] carries one of these placeholders instead of a real token or API key. Only a dry run's
// Verifier accepts them; in any other request they are invalid credentials.
const (
	standInToken = "dry.run.token"
	standInKey   = "dry-run-key"
)

// DryRun authenticates one request without counting it in the metrics, and without recording the use of an API key.
type DryRun struct {
	// Claims, if set, make the dry run act as if the request had a valid token with these claims, or a valid API key if
	// sub is "key:NAME". The iss claim selects the issuer, and defaults to the first one. The request must have the
	// header that [DryRun.Authorization] returns.
	Claims map[string]string
	// IsOffline means that no JWKS is fetched. Signatures that need one are assumed to be valid.
	IsOffline bool
	// SkippedSignature is set once a signature has been assumed to be valid because of IsOffline.
	SkippedSignature bool
}

// IsForAPIKey reports whether the claims stand for an API key.
func (d *DryRun) IsForAPIKey() bool { return strings.HasPrefix(d.Claims["sub"], revocation.APIKeyUser) }

// Authorization returns the Authorization header value with the placeholder that makes the dry run assume d.Claims.
func (d *DryRun) Authorization() string {
	if d.IsForAPIKey() {
		return "Bearer " + standInKey
	}
	return "Bearer " + standInToken
}

// Policy returns a copy of p that authenticates as this dry run, and counts nothing in the metrics. p must have a
// verifier.
func (d *DryRun) Policy(p Policy) Policy {
	v := *p.Verifier
	v.dryRun = d
	v.decisions = nil
	p.Verifier = &v
	return p
}

// verify is the dry run's version of [Verifier.verify]. It also accepts the placeholder token and, if offline, a token
// whose signature it cannot check. It must not cache those two, because real requests use the same cache and would be
// accepted with them.
func (d *DryRun) verify(v *Verifier, token string) (Principal, error) {
	if token == standInToken {
		return d.assumeToken(v)
	}

	if issuer, err := v.issuerOf(token); err == nil && d.IsOffline {
		parsed, err := issuer.parse(token, issuer.keysFor)
		if errors.Is(err, keys.ErrUnavailable) {
			d.SkippedSignature = true
			claims, err := issuer.validate(parsed)
			if err != nil {
				return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, issuer.settings.explain(parsed, err))
			}
			id, err := v.identityOfToken(parsed.Header, claims, issuer)
			return id.principal(), err
		}
	}

	return v.verify(token, v.tokenVersion())
}

// assumeToken returns the principal that a valid token with the claims d.Claims would have.
func (d *DryRun) assumeToken(v *Verifier) (Principal, error) {
	name := d.Claims["iss"]
	i := slices.IndexFunc(v.issuers, func(i *issuer) bool { return name == "" || i.iss == "" || i.iss == name })
	if i < 0 {
		return Principal{}, fmt.Errorf("%w: the issuer %.80q is not configured", ErrInvalid, name)
	}

	issuer := v.issuers[i]
	user := cmp.Or(d.Claims["sub"], "someone")
	claims := jwt.MapClaims{"iss": issuer.iss, "sub": user, issuer.userClaim: user}
	for name, value := range d.Claims {
		claims[name] = value
	}

	id, err := v.identityOfToken(nil, claims, issuer)
	id.issuedAt = toUnixMilli(v.now())
	return id.principal(), err
}

// assumeKey returns the principal of the configured or stored API key that the sub claim names. If there is no such
// key, it assumes one with the claims d.Claims.
func (d *DryRun) assumeKey(v *Verifier) (Principal, error) {
	user := d.Claims["sub"]
	for _, p := range v.apiKeys {
		if p.User == user {
			return p, nil
		}
	}

	name := strings.TrimPrefix(user, revocation.APIKeyUser)
	stored, err := v.storedKeys.FindByName(name)
	switch {
	case err == nil:
		return v.principalOfKey(APIKey{Name: name, Scope: stored.Scope, Claims: stored.Claims})
	case errors.Is(err, ErrNotLoaded):
		return Principal{}, err // the key may exist, with claims that this node does not know yet
	}
	return v.principalOfKey(APIKey{Name: name, Claims: d.Claims})
}
