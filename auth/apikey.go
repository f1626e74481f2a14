package auth

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// APIKeyHeader is the default header for API keys. See [KeyAuth].
	APIKeyHeader = "X-API-Key"

	// APIKeyIssuer stands for all API keys in a route's issuers setting.
	APIKeyIssuer = "api_keys"

	hashPrefix = "sha256:"

	// keyCacheTTL is how long the principal of a stored key stays in the cache.
	keyCacheTTL = 24 * time.Hour
)

// APIKey configures an API key, an alternative to tokens.
type APIKey struct {
	// Name identifies the key. The user is "key:NAME".
	Name string `yaml:"name" is:"grant"`
	// Hash is "sha256:" followed by the SHA-256 of the key in hex. The hash has no salt, so it is only safe if the key
	// is too random to guess, such as 32 random bytes.
	Hash secret.String `yaml:"hash" is:"grant placeholder"`
	// Scope lists the scopes of the key, separated by spaces.
	Scope string `yaml:"scope" is:"grant"`
	// Claims are treated like the claims of a token.
	Claims map[string]string `yaml:"claims" is:"grant"`
}

// NewAPIKey returns a random key and its configuration.
func NewAPIKey(name string) (key string, entry APIKey) {
	key = apikeys.Generate()
	sum := sha256.Sum256([]byte(key))
	return key, APIKey{Name: name, Hash: secret.String(hashPrefix + hex.EncodeToString(sum[:]))}
}

// DescribeAPIKeys returns the name, scope and claims of each key, but not its hash.
func DescribeAPIKeys(keys []APIKey) (infos []apikeys.Info) {
	for _, k := range keys {
		infos = append(infos, apikeys.Info{Name: k.Name, Scope: k.Scope, Claims: k.Claims})
	}
	return infos
}

// ValidateAPIKeys returns all problems joined. Each starts with "api_keys[i].". Errors never quote the hash field,
// because someone may have pasted the key itself there by mistake.
func ValidateAPIKeys(keys []APIKey) error {
	_, err := ValidAPIKeys(keys)
	return err
}

// ValidAPIKeys returns the keys that are valid. The error describes the invalid ones, as in [ValidateAPIKeys].
func ValidAPIKeys(keys []APIKey) ([]APIKey, error) {
	var valid []APIKey
	var problems []error
	names := map[string]bool{}
	hashes := map[string]bool{}

	for i, k := range keys {
		problemsBefore := len(problems)
		path := fmt.Sprintf("api_keys[%d]", i)
		if err := errors.Join(k.problems()...); err != nil {
			problems = append(problems, check.Section(path, err))
		}

		hash := strings.ToLower(string(k.Hash))
		if names[k.Name] {
			problems = append(problems, check.Errorf(path+".name", "must be unique, got %q again", k.Name))
		}
		if hashes[hash] {
			problems = append(problems, check.Errorf(path+".hash", "must be unique, got the same key again"))
		}
		names[k.Name] = true
		hashes[hash] = true

		if len(problems) == problemsBefore {
			valid = append(valid, k)
		}
	}

	return valid, errors.Join(problems...)
}

func (k APIKey) problems() []error {
	problems := apikeys.Problems(k.Name, k.Claims)
	if _, err := k.sum(); err != nil {
		problems = append(problems, err)
	}
	return problems
}

func (k APIKey) sum() ([sha256.Size]byte, error) { return ParseHash(k.Hash) }

// ParseHash parses the hash of an API key or an admin token: "sha256:" followed by 64 hexadecimal digits. The error is
// a [check.FieldError] for the field "hash".
func ParseHash(hash secret.String) (sum [sha256.Size]byte, err error) {
	digits, found := strings.CutPrefix(string(hash), hashPrefix)
	raw, err := hex.DecodeString(digits)
	if !found || err != nil || len(raw) != len(sum) {
		return sum, check.Errorf("hash", "must be sha256: and 64 hexadecimal digits (printf %%s KEY | sha256sum)")
	}

	sum = [sha256.Size]byte(raw)
	// This is the hash that "printf %s $KEY | sha256sum" prints if KEY is not set.
	if sum == sha256.Sum256(nil) {
		return sum, check.Errorf("hash", "must be the hash of a key, got the hash of an empty string")
	}
	return sum, nil
}

// claims returns the claims that a token for the same user would have, so that a key can be treated like a token.
func (k APIKey) claims(userClaim string) map[string]any {
	claims := map[string]any{"sub": revocation.APIKeyUser + k.Name, "scope": k.Scope}
	for name, value := range k.Claims {
		claims[name] = value
	}

	claims[userClaim] = revocation.APIKeyUser + k.Name // Claims must not override the user.
	return claims
}

// apiKeyring maps the hashes of API keys to principals. The lookup does not take constant time. That is safe, because
// its timing can only reveal parts of a hash, and attackers cannot find a key that has a given hash.
type apiKeyring map[[sha256.Size]byte]Principal

func (v *Verifier) newAPIKeys(keys []APIKey) (apiKeyring, error) {
	ring := apiKeyring{}
	for _, k := range keys {
		sum, err := k.sum()
		if err != nil {
			return nil, fmt.Errorf("api key %q: %w", k.Name, err)
		}

		p, err := v.principalOfKey(k)
		if err != nil {
			return nil, fmt.Errorf("api key %q: %w", k.Name, err)
		}
		p.key = &keySecret{hash: sum, isConfigured: true}
		ring[sum] = p
	}
	return ring, nil
}

func (v *Verifier) principalOfKey(k APIKey) (Principal, error) {
	first := v.issuers[0] // its forward_claims and user_claim apply to API keys too
	claims := k.claims(first.userClaim)

	id, err := v.identityOf(claims, first, APIKeyIssuer)
	if err != nil {
		return Principal{}, err
	}

	v.keepClaims(&id, claims, v.ClaimSetOfKey(k))
	return id.principal(), nil
}

// HasAPIKeys reports whether there may be an API key, either in the configuration or in the store.
func (v *Verifier) HasAPIKeys() bool { return len(v.apiKeys) > 0 || !v.storedKeys.IsEmpty() }

// IsAPIKey reports whether presented is one of the gateway's API keys, even one that has expired. Callers use it to
// keep such a value from being passed on, for example to an upstream.
func (v *Verifier) IsAPIKey(presented []byte) bool {
	sum := sha256.Sum256(presented)
	_, isConfigured := v.apiKeys[sum]
	stored, _ := v.storedKeys.Find(sum)

	// Until the stored keys are loaded, anything that looks like a generated key may be one.
	return isConfigured || stored != nil || (!v.storedKeys.IsLoaded() && looksGenerated(presented))
}

// looksGenerated reports whether key has the length and the case of a secret from [apikeys.Generate].
func looksGenerated(key []byte) bool {
	return len(key) == apikeys.GeneratedLength && bytes.Equal(key, bytes.ToUpper(key))
}

// MayContainAPIKey reports whether a header value may contain an API key, and errs on the side of true. Unlike
// [Verifier.IsAPIKey], it also looks at each word, to find a key in a list or after a scheme such as Bearer. Any word
// that looks like a generated key counts, because this node's configuration may not have that key yet, or any more. A
// value with too many words to check counts too.
func (v *Verifier) MayContainAPIKey(value []byte) bool {
	const maxWords = 4 // limits the hashing that a client can cause

	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t,;\"'", r) }

	words := 0
	for word := range bytes.FieldsFuncSeq(value, isSeparator) {
		words++
		if words > maxWords || looksGenerated(word) || v.IsAPIKey(word) {
			return true
		}
	}

	return v.IsAPIKey(value)
}

// IsBearerAPIKey is [Verifier.IsAPIKey] for the value of an Authorization header.
func (v *Verifier) IsBearerAPIKey(authorization []byte) bool {
	token, ok := cutBearer(authorization)
	return ok && !isJWT(token) && v.IsAPIKey(token)
}

// verifyAPIKey returns the principal of a configured or stored key, and records the use. Only the first use of a key
// allocates.
func (v *Verifier) verifyAPIKey(presented []byte) (p Principal, err error) {
	sum := sha256.Sum256(presented)
	now := v.now()

	p, isConfigured := v.apiKeys[sum]
	if !isConfigured {
		p, err = v.verifyStoredKey(sum, now)
	}

	if err == nil && v.storedKeys != nil && v.dryRun == nil {
		v.storedKeys.RecordUse(strings.TrimPrefix(p.User, revocation.APIKeyUser), now)
	}
	return p, err
}

// verifyStoredKey returns the principal of a key that was added through the admin port. sum is the hash of its secret.
func (v *Verifier) verifyStoredKey(sum [sha256.Size]byte, now time.Time) (Principal, error) {
	k, secretExpiry := v.storedKeys.Find(sum)
	switch {
	// Do not accept any key until all entries are loaded. A key and its rotations are separate entries, so a secret
	// could look valid only because the rotation that replaced it has not arrived yet.
	case !v.storedKeys.IsLoaded(), !v.areBlocksLoaded():
		return Principal{}, ErrNotLoaded
	case k == nil:
		return Principal{}, errUnknownKey
	case k.IsDeleted:
		return Principal{}, fmt.Errorf("%w: the API key %s was deleted", ErrOutdated, k.Name)
	case !k.ExpiresAt.IsZero() && !now.Before(k.ExpiresAt):
		return Principal{}, fmt.Errorf("%w: the API key %s has expired", ErrOutdated, k.Name)
	case !secretExpiry.IsZero() && !now.Before(secretExpiry):
		return Principal{}, fmt.Errorf("%w: the API key %s was rotated", ErrOutdated, k.Name)
	case k.IsUnsupported:
		return Principal{}, fmt.Errorf("%w: the API key %s needs a later release of the gateway", ErrOutdated, k.Name)
	}

	key := cacheKey{kind: apiKey, digest: sum}
	version := cacheVersion{settings: v.settingsVersion, keys: k.Generation}
	if p, err := v.cache.get(key, version, now); err == nil {
		return p, nil
	}

	p, err := v.principalOfKey(APIKey{Name: k.Name, Scope: k.Scope, Claims: k.Claims})
	if err == nil {
		p.key = &keySecret{hash: sum}
		v.cache.put(key, cacheResult{principal: p, version: version, validUntil: toUnixMilli(now.Add(keyCacheTTL))})
	}
	return p, err
}
