package auth

import (
	"crypto/sha256"
	"errors"
	"math"
	"reflect"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
)

// DefaultCacheBytes is the size of a [Cache] on a node with enough memory. It holds more than 100,000 typical tokens.
const DefaultCacheBytes = 64 << 20

// errNotCached is a cache miss: the caller must verify the credential itself.
var errNotCached = errors.New("not cached")

// Cache holds the principals of verified tokens, client certificates and stored API keys, so that a request needs no
// signature check. When it is full, it evicts the least recently used entry. It is safe for concurrent use.
//
// Entries are found by the SHA-256 digest of their credential. So an entry needs less memory than a token, and a heap
// dump of the cache contains nothing to log in with.
//
// Tokens with a valid signature are cached even if they have expired. Tokens without one are never cached, so a flood
// of forged tokens cannot evict real ones.
//
// A node has one Cache, which outlives its Verifiers. So after a reload, the node need not verify all tokens again at
// once, unless the reload has changed their [verifierSettings].
type Cache struct {
	maxBytes int

	mu      sync.Mutex // guards the fields below
	entries *simplelru.LRU[cacheKey, *cacheEntry]
	bytes   int // the sum of the sizes of all entries

	settings        verifierSettings // of the latest Verifier
	settingsVersion uint64           // grows whenever settings changes
}

// cacheKey identifies a credential. It includes the kind, because a certificate is not secret. Otherwise, anyone could
// send a certificate's bytes as a token and get a hit.
type cacheKey struct {
	kind   credentialKind
	digest [sha256.Size]byte
}

// tokenKey returns the key of a token, whether it comes from a header or from a cookie.
func tokenKey(token []byte) cacheKey {
	return cacheKey{kind: bearerToken, digest: sha256.Sum256(token)}
}

// cacheEntry is the result of verifying a credential. It must not be modified after it was added.
type cacheEntry struct {
	principal  Principal // empty if the token had expired before it was verified
	version    cacheVersion
	validFrom  unixMilli
	validUntil unixMilli
}

// unixMilli is a time in milliseconds since 1970. It needs a third of the memory of a [time.Time].
type unixMilli int64

func toUnixMilli(t time.Time) unixMilli { return unixMilli(t.UnixMilli()) }

func (m unixMilli) time() time.Time { return time.UnixMilli(int64(m)) }

// cacheVersion identifies what a credential was verified with. An entry with another version is a cache miss, because
// its key may have been removed since, or a route may require other claims.
type cacheVersion struct {
	settings uint64 // see [Cache.versionOf]
	keys     uint64 // the generation of the public keys, or of the stored API key
}

// verifierSettings are the parts of a configuration that decide whether a credential is valid, and what its [Principal]
// contains.
type verifierSettings struct {
	issuers        Issuers
	claims         []string
	keepsAllClaims bool
	requirements   []Requirement
	sources        keys.Sources
}

// equal reports whether both settings give the same result for every credential.
func (s verifierSettings) equal(other verifierSettings) bool {
	return reflect.DeepEqual(s.issuers, other.issuers) &&
		slices.Equal(s.claims, other.claims) &&
		s.keepsAllClaims == other.keepsAllClaims &&
		reflect.DeepEqual(s.requirements, other.requirements) &&
		slices.Equal(s.sources, other.sources)
}

// NewCache returns an empty Cache that needs at most about maxBytes of memory.
func NewCache(maxBytes int) *Cache {
	// The cache is bounded by bytes, so the number of entries needs no limit. NewLRU fails only for a limit below 1.
	entries, _ := simplelru.NewLRU[cacheKey, *cacheEntry](math.MaxInt, nil)
	return &Cache{maxBytes: maxBytes, entries: entries}
}

// versionOf returns the version under which a new Verifier caches its results. It is the version of the previous
// Verifier if that has equal settings, and otherwise one that was never used.
func (c *Cache) versionOf(settings verifierSettings) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !settings.equal(c.settings) {
		c.settings = settings
		c.settingsVersion++
	}
	return c.settingsVersion
}

// get returns the principal of a cached credential. The error is errExpired or errNotCached. It does not allocate.
func (c *Cache) get(key cacheKey, version cacheVersion, now time.Time) (Principal, error) {
	c.mu.Lock()
	entry, isFound := c.entries.Get(key)
	c.mu.Unlock()

	if !isFound || entry.version != version {
		return Principal{}, errNotCached
	}

	// If the clock was set back, the token may not be valid yet. Or it may be valid again after it was cached as
	// expired, in which case the entry has no principal. Both need a new verification.
	isExpired := !now.Before(entry.validUntil.time())
	wasExpired := entry.principal.User == ""
	if now.Before(entry.validFrom.time()) || (wasExpired && !isExpired) {
		return Principal{}, errNotCached
	}

	if isExpired {
		return Principal{}, errExpired
	}
	return entry.principal, nil
}

// put adds or replaces the entry of a credential, and evicts entries until the cache fits its memory.
func (c *Cache) put(key cacheKey, entry cacheEntry) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if replaced, exists := c.entries.Peek(key); exists {
		c.bytes -= replaced.size()
	}
	c.entries.Add(key, &entry)
	c.bytes += entry.size()

	for c.bytes > c.maxBytes {
		c.evictOldestLocked()
	}
}

// evictExpired evicts the least recently used entries if they have expired. Users get a new token every few minutes, so
// their old ones would otherwise fill the whole cache, however few users there are. Call it for each new valid token.
func (c *Cache) evictExpired(now time.Time) {
	const maxEvictions = 2 // more than the one entry that is added, so that the cache also shrinks

	c.mu.Lock()
	defer c.mu.Unlock()

	for range maxEvictions {
		_, oldest, exists := c.entries.GetOldest()
		if !exists || now.Before(oldest.validUntil.time()) {
			return
		}
		c.evictOldestLocked()
	}
}

func (c *Cache) evictOldestLocked() {
	_, evicted, _ := c.entries.RemoveOldest()
	c.bytes -= evicted.size()
}

// size returns about how many bytes an entry needs. TestCacheIsBounded compares the sum with the heap.
func (e *cacheEntry) size() int {
	const indexBytes = 200 // the element of the LRU list, the slot in its map, and the rounding of allocations

	return indexBytes + int(unsafe.Sizeof(*e)) + e.principal.Size()
}

// Size returns about how many bytes of memory the principal refers to, without the struct itself.
func (p Principal) Size() int {
	const stringBytes = int(unsafe.Sizeof(""))

	size := len(p.User) + len(p.tokenID) + len(p.allClaims) + len(p.claimSet) + len(p.requirementsMet)
	for _, h := range p.Headers {
		size += 2*stringBytes + len(h.Value)
	}
	for _, value := range p.claimValues {
		size += stringBytes + len(value)
	}
	if p.key != nil {
		size += int(unsafe.Sizeof(*p.key))
	}
	if p.refresh != nil {
		size += p.refresh.size()
	}
	return size
}
