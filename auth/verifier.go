package auth

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
)

var (
	// ErrMissing means that the request has no supported credentials.
	ErrMissing = errors.New("no credentials")
	// ErrInvalid means that the credentials were rejected. The wrapped reason is for the log only.
	ErrInvalid = errors.New("invalid credentials")
	// ErrOutdated means that the credentials were valid before, but have expired or were revoked. That is no sign of
	// a brute-force attack, so it does not count as a failed attempt towards a lockout. It wraps ErrInvalid.
	ErrOutdated = fmt.Errorf("%w: outdated", ErrInvalid)
	// ErrForbidden means that the user lacks a required scope or claim.
	ErrForbidden = errors.New("user lacks a required scope or claim")
	// ErrUnavailable means that no public keys were loaded yet.
	ErrUnavailable = keys.ErrUnavailable
	// ErrNotLoaded means that the node has not yet loaded the API keys and revocations from Redis or another node.
	ErrNotLoaded = apikeys.ErrNotLoaded

	errUnknownKey = fmt.Errorf("%w: neither a JWT nor a known API key", ErrInvalid)
	errExpired    = fmt.Errorf("%w: the token or certificate has expired", ErrOutdated)
	errRevoked    = fmt.Errorf("%w: the token or certificate is revoked", ErrOutdated)

	errRevocationsNotLoaded = setting.Errorf("%w; %s is closed",
		ErrNotLoaded, setting.Path("redis.on_revocations_missing"))

	errComma = errors.New("is a list with a comma inside an element")
)

// Options configure a Verifier.
type Options struct {
	// Now returns the current time.
	Now func() time.Time
	// Keys provides the public keys.
	Keys *keys.Keyring
	// Revocations lists the tokens to reject. It can be nil.
	Revocations *revocation.List
	// AreBlocksLoaded reports whether the node knows which users are blocked. Until then, tokens and stored keys get
	// [ErrNotLoaded], because a fault can interrupt the loading after the revocations. It can be nil.
	AreBlocksLoaded func() bool
	// FailsOpen accepts valid tokens while the revocations or the blocks are not loaded.
	FailsOpen bool
	// APIKeys are accepted in addition to tokens.
	APIKeys []APIKey
	// StoredKeys has the API keys that were added through the admin port. It can be nil.
	StoredKeys *apikeys.Store
	// Claims lists the claims that are available through [Principal.Claim].
	Claims []string
	// KeepsAllClaims makes all claims available through [Principal.Claims], at the price of memory in the cache.
	KeepsAllClaims bool
	// Requirements lists all requirements that [Policy.Require] or [Principal.Meets] can refer to.
	Requirements []Requirement
	// Cache holds the results of verification. If it is nil, the Verifier gets a cache of its own.
	Cache *Cache
	// Decisions counts the results. If it is nil, they are not counted.
	Decisions *Decisions
}

// Verifier verifies tokens, API keys and client certificates, and keeps the results in a [Cache]. It is safe for
// concurrent use.
type Verifier struct {
	issuers         []*issuer    // at least one
	sources         keys.Sources // of all issuers
	publicSecrets   [][]byte     // see [Policy.AuthenticateStranger]
	apiKeys         apiKeyring
	storedKeys      *apikeys.Store
	claimNames      []string // see Options.Claims
	keepsClaims     bool     // see Options.KeepsAllClaims
	requirements    []Requirement
	now             func() time.Time
	cache           *Cache
	settingsVersion uint64 // see [Cache.versionOf]
	revocations     *revocation.List
	areBlocksLoaded func() bool
	failsOpen       bool
	decisions       *Decisions
	dryRun          *DryRun // only set in the copy that a dry run makes
}

// NewVerifier returns a Verifier or the problems found by [Issuers.Validate]. It reads the key files,
// but a JWKS is only fetched after [keys.Keyring.Retain].
func NewVerifier(issuers Issuers, opts Options) (*Verifier, error) {
	if err := issuers.Validate(); err != nil {
		return nil, fmt.Errorf("cannot verify tokens: %w", err)
	}

	if opts.AreBlocksLoaded == nil {
		opts.AreBlocksLoaded = func() bool { return true }
	}
	if opts.Cache == nil {
		opts.Cache = NewCache(DefaultCacheBytes)
	}

	v := &Verifier{
		claimNames:   slices.Clone(opts.Claims),
		keepsClaims:  opts.KeepsAllClaims,
		requirements: slices.Clone(opts.Requirements),
		now:          opts.Now,
		cache:        opts.Cache,
		storedKeys:   opts.StoredKeys,
		revocations:  opts.Revocations,
		failsOpen:    opts.FailsOpen,
		decisions:    opts.Decisions,

		areBlocksLoaded: opts.AreBlocksLoaded,
		publicSecrets:   issuers.publicSecrets(),
	}

	for i, c := range issuers {
		sources, err := opts.Keys.Open(c.PublicKeyFile, c.JWKSURL, v.sources)
		if err != nil {
			return nil, fmt.Errorf("cannot verify tokens: public_key_file: %w", err)
		}
		v.issuers = append(v.issuers, newIssuer(c, issuers.Path(i, ""), sources, opts.Now))
		v.sources = append(v.sources, sources...)
	}

	var err error
	v.apiKeys, err = v.newAPIKeys(opts.APIKeys)
	if err != nil {
		return nil, fmt.Errorf("cannot verify API keys: %w", err)
	}

	v.settingsVersion = v.cache.versionOf(verifierSettings{
		issuers:        issuers,
		claims:         v.claimNames,
		keepsAllClaims: v.keepsClaims,
		requirements:   v.requirements,
		sources:        v.sources,
	})
	return v, nil
}

// tokenVersion returns the version of the settings and public keys that verify tokens now.
func (v *Verifier) tokenVersion() cacheVersion {
	return cacheVersion{settings: v.settingsVersion, keys: v.sources.Generation()}
}

// KeySources returns where the public keys come from.
func (v *Verifier) KeySources() keys.Sources { return v.sources }

// authenticate verifies one credential. Tokens and certificates must also not be revoked. API keys cannot be revoked,
// only deleted.
func (v *Verifier) authenticate(kind credentialKind, secret []byte) (Principal, error) {
	var p Principal
	var err error
	switch kind {
	case credentialNone:
		return Principal{}, ErrMissing
	case apiKey:
		if v.dryRun != nil && string(secret) == standInKey {
			return v.dryRun.assumeKey(v)
		}
		return v.verifyAPIKey(secret)
	case clientCertificate:
		p, err = v.verifyCertificate(secret)
	default:
		p, err = v.verifyToken(secret)
	}

	switch {
	case err != nil:
		return Principal{}, err
	case v.isRevoked(&p):
		return Principal{}, errRevoked
	case !v.failsOpen && (!v.revocations.IsLoaded() || !v.areBlocksLoaded()):
		return Principal{}, errRevocationsNotLoaded
	}
	return p, nil
}

// isRevoked reports whether a token is revoked. An operator can know its user by two names, see [PrintableName].
func (v *Verifier) isRevoked(p *Principal) bool {
	if v.revocations.IsEmpty() {
		return false
	}

	tokenID := p.tokenID()
	issuedAt := p.issuedAt()
	if v.revocations.IsRevoked(p.User, tokenID, issuedAt) {
		return true
	}

	printable := PrintableName(p.User)
	return printable != p.User && v.revocations.IsRevoked(printable, tokenID, issuedAt)
}

// verifyToken returns the principal of a token, from the cache if possible.
func (v *Verifier) verifyToken(token []byte) (Principal, error) {
	version := v.tokenVersion()
	p, err := v.cache.get(tokenKey(token), version, v.now())
	if !errors.Is(err, errNotCached) {
		return p, err
	}

	if v.dryRun != nil {
		return v.dryRun.verify(v, string(token))
	}
	return v.verify(string(token), version)
}

// verify verifies a token and caches it. version must be from before the call, because the keys can change meanwhile.
func (v *Verifier) verify(token string, version cacheVersion) (Principal, error) {
	issuer, err := v.issuerOf(token)
	if err != nil {
		return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	parsed, err := issuer.verifySignature(token)
	if parsed == nil {
		return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if errors.Is(err, ErrUnavailable) {
		// The keys are unavailable, so the signature could not be checked. A token that names another issuer is invalid
		// anyway, so report that instead of the outage.
		if name, _ := parsed.Claims.GetIssuer(); issuer.iss != "" && issuer.iss != name {
			return Principal{}, fmt.Errorf("%w: the issuer %.80q is not configured", ErrInvalid, name)
		}
		return Principal{}, issuer.settings.explain(parsed, ErrUnavailable)
	}
	if err != nil {
		return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, issuer.settings.explain(parsed, err))
	}

	claims, err := issuer.validate(parsed)
	// Cache the expired token, so that a client that keeps sending it costs no more signature checks.
	if errors.Is(err, jwt.ErrTokenExpired) {
		_, until := issuer.validity(claims)
		v.cache.put(tokenKey([]byte(token)), cacheResult{version: version, validUntil: toUnixMilli(until)})
		return Principal{}, errExpired
	}
	if err != nil {
		return Principal{}, fmt.Errorf("%w: %w", ErrInvalid, issuer.settings.explain(parsed, err))
	}

	// RFC 7515 requires rejecting tokens with unknown critical extensions. None are supported.
	if _, critical := parsed.Header["crit"]; critical {
		return Principal{}, fmt.Errorf("%w: unsupported critical extension (crit)", ErrInvalid)
	}
	if !isCleanJSON(token) {
		return Principal{}, fmt.Errorf("%w: claims are not a valid JSON object in UTF-8", ErrInvalid)
	}

	id, err := v.identityOfToken(parsed.Header, claims, issuer)
	if err != nil {
		return Principal{}, err
	}
	id.sample = issuer.sampler.sampleFor(id.claimSet)
	p := id.principal()

	from, until := issuer.validity(claims)
	v.cache.evictExpired(v.now())
	v.cache.put(tokenKey([]byte(token)), cacheResult{
		principal:  p,
		version:    version,
		validFrom:  toUnixMilli(from),
		validUntil: toUnixMilli(until),
	})
	return p, nil
}

// identityOfToken creates an identity from the header and the claims of a verified token.
//
// As in Kubernetes, the issuer's prefix is prepended to the user. It is also prepended to sub, which upstreams receive
// in X-User-ID by default, and to any other claim that is forwarded in that header.
func (v *Verifier) identityOfToken(header, claims map[string]any, from *issuer) (identity, error) {
	userClaims := []string{from.userClaim, "sub"}
	for _, f := range from.forwardedClaims {
		if strings.EqualFold(f.header, defaultUserHeader) {
			userClaims = append(userClaims, f.claim)
		}
	}
	slices.Sort(userClaims)

	for _, claim := range slices.Compact(userClaims) {
		name := forwardedText(findClaim(claims, claim))
		user := from.userPrefix + name

		// With the prefixes "a:" and "a:b:", the first issuer could impersonate the user "a:b:x" of the second by
		// issuing a token for "b:x". So reject a user that begins with another issuer's longer prefix.
		hasLongerPrefix := func(i *issuer) bool {
			return len(i.userPrefix) > len(from.userPrefix) && strings.HasPrefix(user, i.userPrefix)
		}
		switch {
		case isReservedUser(user):
			return identity{}, errReservedUser
		case slices.ContainsFunc(v.issuers, hasLongerPrefix):
			return identity{}, fmt.Errorf("%w: the user has the user_prefix of another entry of jwt", ErrInvalid)
		case name != "" && from.userPrefix != "":
			claims[claim] = user // also works for a nested claim, because findClaim prefers the exact name
		}
	}

	id, err := v.identityOf(claims, from, from.name)
	if err != nil {
		return identity{}, err
	}

	v.keepClaims(&id, claims, claimSetOf(claims))
	v.markRefreshToken(&id, header, claims)

	id.tokenID, _ = scalarText(claims["jti"]) // some issuers write a number
	if issued, err := (datedClaims{claims}).GetIssuedAt(); err == nil && issued != nil {
		id.issuedAt = toUnixMilli(issued.Time)
	}
	return id, nil
}

// isCleanJSON reports whether the token's claims are free of two flaws that the JWT library accepts: text after the
// JSON object, and invalid UTF-8. Invalid bytes would all become the same replacement character, so different users
// could be mixed up.
func isCleanJSON(token string) bool {
	_, rest, _ := strings.Cut(token, ".")
	payload, _, _ := strings.Cut(rest, ".")
	text, err := base64.RawURLEncoding.DecodeString(payload)
	return err == nil && utf8.Valid(text) && json.Valid(text)
}

// cutBearer returns the token of an Authorization header. ok is false for other schemes.
func cutBearer(authorization []byte) (token []byte, ok bool) {
	return cutScheme(authorization, "bearer")
}

// cutScheme returns what follows the scheme in an Authorization header. ok is false for other schemes.
//
// RFC 9110 allows only spaces after the scheme, but some upstreams also accept tabs and other white space. So any byte
// that is not an HTTP token character terminates the scheme. Otherwise the gateway would see no credentials in
// "Bearer\tTOKEN", and a route with auth_optional would forward the token unverified to an upstream that accepts it.
func cutScheme(authorization []byte, scheme string) (credentials []byte, ok bool) {
	value := bytes.TrimSpace(authorization)
	if len(value) < len(scheme) || !bytes.EqualFold(value[:len(scheme)], []byte(scheme)) {
		return nil, false
	}

	rest := value[len(scheme):]
	if len(rest) > 0 && httptoken.IsValid(rest[:1]) {
		return nil, false
	}
	return bytes.TrimLeft(rest, " \t"), true
}

// isJWT reports whether a bearer token has the three dot-separated parts of a JWT. Other bearer tokens are API keys.
func isJWT(token []byte) bool { return bytes.Count(token, []byte(".")) == 2 }

// SignToken creates a token for development. It signs with the first issuer that has a secret and an HMAC algorithm.
// more has further claims, which replace standard claims of the same name.
func SignToken(
	issuers Issuers, subject string, ttl time.Duration, now time.Time, more map[string]string,
) (string, error) {
	canSign := func(c Config) bool { return len(c.Secret) > 0 && slices.ContainsFunc(c.Algorithms, keys.IsHMAC) }
	entry := slices.IndexFunc(issuers, canSign)
	if entry < 0 {
		return "", errors.New("cannot sign token: jwt.secret and an HMAC algorithm such as HS256 are required")
	}
	c := issuers[entry]

	if subject == "" || ttl <= 0 {
		return "", fmt.Errorf("cannot sign token: a subject and a positive lifetime are required, got %q and %s",
			subject, ttl)
	}

	claims := jwt.MapClaims{"sub": subject, "iat": now.Unix(), "exp": now.Add(ttl).Unix()}
	claims[c.UserClaim] = subject
	if c.Issuer != "" {
		claims["iss"] = c.Issuer
	}
	if len(c.Audience) > 0 {
		claims["aud"] = c.Audience[0]
	}
	for name, value := range more {
		claims[name] = value
	}

	method := jwt.GetSigningMethod(c.Algorithms[slices.IndexFunc(c.Algorithms, keys.IsHMAC)])
	signed, err := jwt.NewWithClaims(method, claims).SignedString([]byte(c.decodeSecret(c.Secret[0])))
	if err != nil {
		return "", fmt.Errorf("cannot sign token: %w", err)
	}
	return signed, nil
}
