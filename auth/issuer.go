package auth

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// issuer verifies tokens for one entry of the jwt setting.
type issuer struct {
	name            string                 // see Config.Name
	iss             string                 // required iss claim, or "" to accept any
	secrets         jwt.VerificationKeySet // for HMAC algorithms; can be empty
	sources         keys.Sources
	userClaim       string
	userPrefix      string
	forwardedClaims []forwardedClaim
	headerNames     record // of forwardedClaims
	sampler         claimSampler
	leeway          time.Duration
	parser          *jwt.Parser    // checks the algorithm and the signature
	validator       *jwt.Validator // checks the claims
	settings        issuerSettings
}

// newIssuer returns the issuer for an entry of the jwt setting. path is the prefix of the entry's configuration keys,
// such as "jwt[1].".
func newIssuer(c Config, path string, sources keys.Sources, now func() time.Time) *issuer {
	leeway := time.Duration(c.LeewayS) * time.Second
	var secrets jwt.VerificationKeySet
	for _, key := range c.Secret {
		secrets.Keys = append(secrets.Keys, []byte(c.decodeSecret(key)))
	}

	forwardedClaims := sortedForwardedClaims(c.ForwardClaims)
	options := parserOptions(c, leeway, now)
	return &issuer{
		name:            c.Name,
		iss:             c.Issuer,
		secrets:         secrets,
		sources:         sources,
		userClaim:       c.UserClaim,
		forwardedClaims: forwardedClaims,
		headerNames:     headerNamesOf(forwardedClaims),
		leeway:          leeway,
		parser:          jwt.NewParser(options...),
		validator:       jwt.NewValidator(options...),
		userPrefix:      c.UserPrefix,
		settings:        newIssuerSettings(c, path),
	}
}

func parserOptions(c Config, leeway time.Duration, now func() time.Time) []jwt.ParserOption {
	options := []jwt.ParserOption{
		jwt.WithValidMethods(c.canonicalAlgorithms()),
		jwt.WithExpirationRequired(),
		jwt.WithIssuedAt(),
		jwt.WithLeeway(leeway),
		jwt.WithStrictDecoding(),
		jwt.WithoutClaimsValidation(), // see [issuer.validate]
		jwt.WithTimeFunc(now),
	}

	if c.Issuer != "" {
		options = append(options, jwt.WithIssuer(c.Issuer))
	}
	if len(c.Audience) > 0 {
		options = append(options, jwt.WithAudience(c.Audience...))
	}
	return options
}

// issuerOf selects the issuer that must verify a token, by the token's iss claim. It does not verify the token, but
// rejects one that is too complex to be parsed.
func (v *Verifier) issuerOf(token string) (*issuer, error) {
	if err := checkComplexity(token); err != nil {
		return nil, err
	}
	if len(v.issuers) == 1 {
		return v.issuers[0], nil
	}

	claims := &rawClaims{}
	if err := parseUnverified(token, claims); err != nil {
		return nil, err
	}
	name, err := claims.GetIssuer()
	if err != nil {
		return nil, err
	}

	for _, i := range v.issuers {
		if i.iss == name {
			return i, nil
		}
	}
	return nil, fmt.Errorf("the issuer %.80q is not configured", name)
}

// verifySignature parses a token and verifies its signature. The claims of the result are [rawClaims].
//
// If no public key verifies the signature, the issuer may have published a new key, possibly under a reused kid. In
// that case verifySignature refreshes the keys, and tries again if they have changed.
func (i *issuer) verifySignature(token string) (*jwt.Token, error) {
	generation := i.sources.Generation()
	needsPublicKey := false
	keysFor := func(token *jwt.Token) (jwt.VerificationKeySet, error) {
		needsPublicKey = keys.IsAsymmetric(token.Method.Alg())
		return i.keysFor(token)
	}

	parsed, err := i.parse(token, keysFor)
	if !needsPublicKey || !isUnverified(err) {
		return parsed, err
	}

	i.sources.Refresh()
	if i.sources.Generation() == generation {
		return parsed, err
	}
	return i.parse(token, keysFor)
}

// validate decodes and checks the claims of a token from [issuer.verifySignature]. It also returns invalid claims.
func (i *issuer) validate(token *jwt.Token) (jwt.MapClaims, error) {
	claims, err := token.Claims.(*rawClaims).decode()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", jwt.ErrTokenMalformed, err)
	}

	if err := i.validator.Validate(datedClaims{claims}); err != nil {
		return claims, fmt.Errorf("%w: %w", jwt.ErrTokenInvalidClaims, err)
	}
	return claims, nil
}

// isUnverified reports whether an error from the parser means that no key has verified the signature.
func isUnverified(err error) bool {
	return errors.Is(err, keys.ErrNoKey) ||
		errors.Is(err, ErrUnavailable) ||
		errors.Is(err, jwt.ErrTokenSignatureInvalid)
}

// keysFor returns the keys that match the algorithm and kid of a token.
func (i *issuer) keysFor(token *jwt.Token) (jwt.VerificationKeySet, error) {
	algorithm := token.Method.Alg()
	id, isText := token.Header["kid"].(string)
	if _, given := token.Header["kid"]; given && !isText {
		return jwt.VerificationKeySet{}, errors.New("kid is not a string")
	}

	if !keys.IsAsymmetric(algorithm) {
		if len(i.secrets.Keys) == 0 {
			return jwt.VerificationKeySet{}, keys.ErrNoKey
		}
		return i.secrets, nil
	}

	found, err := i.sources.Find(algorithm, id)
	if err != nil {
		return jwt.VerificationKeySet{}, err
	}

	set := jwt.VerificationKeySet{Keys: make([]jwt.VerificationKey, len(found))}
	for n, key := range found {
		set.Keys[n] = key
	}
	return set, nil
}

// validity returns the period in which the claims are valid, including leeway.
func (i *issuer) validity(claims jwt.MapClaims) (from, until time.Time) {
	dates := datedClaims{claims}

	// The period begins at nbf or iat, whichever is later.
	for _, claim := range []func() (*jwt.NumericDate, error){dates.GetNotBefore, dates.GetIssuedAt} {
		date, err := claim()
		if err == nil && date != nil && date.Add(-i.leeway).After(from) {
			from = date.Add(-i.leeway)
		}
	}

	if exp, err := dates.GetExpirationTime(); err == nil && exp != nil {
		until = exp.Add(i.leeway)
	}
	return from, until
}

// Issuers are the entries of the jwt setting. The iss claim of a token selects the entry that verifies it.
type Issuers []Config

// Path returns the configuration path of a field in entry i, such as "jwt[1].issuer".
func (l Issuers) Path(i int, field string) string {
	return check.Element("jwt", i, len(l)) + "." + field
}

// Validate returns all problems joined. Each starts with "jwt." or "jwt[i].". It does not check the strength of
// secrets, see [Issuers.WeakSecrets].
func (l Issuers) Validate() error {
	if len(l) == 0 {
		return check.Errorf("jwt", "must have an entry, got an empty list")
	}

	var problems []error
	type keyValue struct{ key, value string }
	seen := map[keyValue]bool{}
	requireUnique := func(i int, key, value string) {
		isAmbiguous := len(l) > 1 && (value == "" || seen[keyValue{key, value}])
		problems = append(problems,
			check.If(isAmbiguous, l.Path(i, key), "must be unique and not empty, got %q", value))
		seen[keyValue{key, value}] = true
	}

	for i, c := range l {
		problems = append(problems, check.Section(check.Element("jwt", i, len(l)), errors.Join(c.problems()...)))
		requireUnique(i, "name", c.Name)
		requireUnique(i, "issuer", c.Issuer)
	}
	return errors.Join(problems...)
}

// VerifiesTokens reports whether any keys are configured.
func (l Issuers) VerifiesTokens() bool { return slices.ContainsFunc(l, Config.verifiesTokens) }

// Names returns the names that a route's issuers setting can contain.
func (l Issuers) Names() []string {
	names := make([]string, 0, len(l)+1)
	for _, c := range l {
		if c.Name != "" {
			names = append(names, c.Name)
		}
	}
	return append(names, APIKeyIssuer, certificateIssuer)
}

// defaultUserHeader carries the claim sub unless forward_claims says otherwise.
const defaultUserHeader = "X-User-ID"

// ClaimHeaders returns the headers that carry claims. They must be removed from all client
// requests, also on public routes.
func (l Issuers) ClaimHeaders() []string {
	var names []string
	for _, c := range l {
		// If forward_claims is set but omits sub, the gateway no longer sends X-User-ID. The omission may be an
		// oversight, and upstreams may still trust that header, so remove it from client requests anyway.
		claims := maps.Clone(c.ForwardClaims)
		if len(claims) > 0 && claims["sub"] == "" {
			claims["sub"] = defaultUserHeader
		}

		for _, f := range sortedForwardedClaims(claims) {
			if !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, f.header) }) {
				names = append(names, f.header)
			}
		}
	}
	return names
}

// CheckKeyFiles returns an error if a configured key file is invalid.
func (l Issuers) CheckKeyFiles() error {
	var problems []error
	for i, c := range l {
		if c.PublicKeyFile == "" {
			continue
		}
		for _, err := range check.Flatten(keys.CheckFile(c.PublicKeyFile)) {
			problems = append(problems,
				check.Errorf(l.Path(i, "public_key_file"), "cannot use %s: %w", c.PublicKeyFile, err))
		}
	}
	return errors.Join(problems...)
}

// WeakSecret describes a secret that is unsafe for production. Its fields never contain the secret.
type WeakSecret struct {
	Path, Reason string
	IsPublic     bool // it is [DevSecret], which works only in private networks
}

// WeakSecrets returns the secrets that are unsafe for production. It checks every secret of every entry, because each
// one verifies tokens.
func (l Issuers) WeakSecrets() []WeakSecret {
	var weak []WeakSecret
	for i, c := range l {
		for n, key := range c.Secret {
			// Check the secret both decoded and as written. With secret_is_base64, a placeholder from an example can
			// decode to bytes that look strong, although anyone can guess them.
			reason := cmp.Or(c.weakSecretReason(c.decodeSecret(key)), c.weakSecretReason(key))
			if reason != "" {
				path := check.Element(l.Path(i, "secret"), n, len(c.Secret))
				isPublic := key == DevSecret || c.decodeSecret(key) == DevSecret
				weak = append(weak, WeakSecret{Path: path, Reason: reason, IsPublic: isPublic})
			}
		}
	}
	return weak
}

// InsecureJWKS returns the path of each jwks_url without TLS.
func (l Issuers) InsecureJWKS() []string {
	var paths []string
	for i, c := range l {
		if c.hasInsecureJWKS() {
			paths = append(paths, l.Path(i, "jwks_url"))
		}
	}
	return paths
}

// UserPrefixes returns the user_prefix of each entry that verifies tokens, including empty prefixes.
func (l Issuers) UserPrefixes() []string {
	var prefixes []string
	for _, c := range l {
		if c.verifiesTokens() {
			prefixes = append(prefixes, c.UserPrefix)
		}
	}

	return prefixes
}
