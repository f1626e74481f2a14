package auth

import (
	"crypto/sha256"
	"errors"
	"hash/maphash"
	"reflect"
	"slices"
	"sync"
	"time"
	"unique"

	"github.com/go-api-gateway-pro/gateway/auth/keys"
	"github.com/go-api-gateway-pro/gateway/internal/hashtable"
)

// DefaultCacheBytes is the size of a [Cache] on a node with enough memory. It holds more than 200,000 typical tokens.
const DefaultCacheBytes = 64 << 20

// errNotCached is a cache miss: the caller must verify the credential itself.
var errNotCached = errors.New("not cached")

// Cache holds the principals of verified tokens, client certificates and stored API keys, so that a request needs no
// signature check. When it is full, it evicts the least recently used entry. It is safe for concurrent use.
//
// Entries are found by the SHA-256 digest of their credential. So an entry needs less memory than a token, and a heap
// dump of the cache contains nothing to log in with.
//
// An entry is two allocations: a [cacheEntry], and the [record] of its principal. For a token from Keycloak, that is
// about 250 bytes.
//
// Tokens with a valid signature are cached even if they have expired. Tokens without one are never cached, so a flood
// of forged tokens cannot evict real ones.
//
// A node has one Cache, which outlives its Verifiers. So after a reload, the node need not verify all tokens again at
// once, unless the reload has changed their [verifierSettings].
type Cache struct {
	maxBytes int
	seed     maphash.Seed

	mu      sync.Mutex // guards the fields below, and the links of all entries
	entries *hashtable.Table[*cacheEntry]
	ring    cacheEntry // closes the list of entries: ring.older is the most recently used, and ring.newer the least
	bytes   int        // the sum of the sizes of all entries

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

// cacheResult is the result of verifying a credential.
type cacheResult struct {
	principal  Principal // empty if the token had expired before it was verified
	version    cacheVersion
	validFrom  unixMilli
	validUntil unixMilli
}

// cacheEntry stores a [cacheKey] and its [cacheResult]. Only its links change after it was added. There is one for each
// active user, so it has only what differs between users. See TestMemoryOfACachedToken.
type cacheEntry struct {
	hashtable.Link[*cacheEntry]

	newer, older *cacheEntry // by their last use

	digest     [sha256.Size]byte
	record     record // of the principal
	validFrom  unixMilli
	validUntil unixMilli
	common     unique.Handle[cacheCommon]
}

// cacheCommon is the rest of a [cacheEntry], which the tokens of an issuer usually share.
type cacheCommon struct {
	kind      credentialKind
	version   cacheVersion
	principal Principal // without its record and its user
}

// unixMilli is a time in milliseconds since 1970. It needs a third of the memory of a [time.Time].
type unixMilli int64

func toUnixMilli(t time.Time) unixMilli { return unixMilli(t.UnixMilli()) }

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
	c := &Cache{maxBytes: maxBytes, seed: maphash.MakeSeed()}
	c.entries = hashtable.New(func(e *cacheEntry) uint64 { return maphash.Comparable(c.seed, e.digest) })
	c.ring.newer = &c.ring
	c.ring.older = &c.ring
	return c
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
	entry := c.findLocked(key)
	if entry != nil {
		entry.unlink()
		c.linkAsNewestLocked(entry)
	}
	c.mu.Unlock()

	if entry == nil || entry.common.Value().version != version {
		return Principal{}, errNotCached
	}

	// If the clock was set back, the token may not be valid yet. Or it may be valid again after it was cached as
	// expired, in which case the entry has no principal. Both need a new verification.
	at := toUnixMilli(now)
	isExpired := at >= entry.validUntil
	wasExpired := entry.record == ""
	if at < entry.validFrom || (wasExpired && !isExpired) {
		return Principal{}, errNotCached
	}
	if isExpired {
		return Principal{}, errExpired
	}

	p := entry.common.Value().principal
	p.setRecord(entry.record)
	return p, nil
}

// put adds or replaces the entry of a credential, and evicts entries until the cache fits its memory.
func (c *Cache) put(key cacheKey, result cacheResult) {
	common := cacheCommon{kind: key.kind, version: result.version, principal: result.principal}
	common.principal.setRecord("")

	entry := &cacheEntry{
		digest:     key.digest,
		record:     result.principal.record,
		validFrom:  result.validFrom,
		validUntil: result.validUntil,
		common:     unique.Make(common),
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if replaced := c.findLocked(key); replaced != nil {
		c.deleteLocked(replaced)
	}
	c.entries.Add(entry)
	c.linkAsNewestLocked(entry)
	c.bytes += entry.size()

	for c.bytes > c.maxBytes {
		c.deleteLocked(c.ring.newer)
	}
}

// evictExpired evicts the least recently used entries if they have expired. Users get a new token every few minutes, so
// their old ones would otherwise fill the whole cache, however few users there are. Call it for each new valid token.
func (c *Cache) evictExpired(now time.Time) {
	const maxEvictions = 2 // more than the one entry that is added, so that the cache also shrinks

	c.mu.Lock()
	defer c.mu.Unlock()

	for range maxEvictions {
		oldest := c.ring.newer
		if oldest == &c.ring || toUnixMilli(now) < oldest.validUntil {
			return
		}
		c.deleteLocked(oldest)
	}
}

// findLocked returns the entry of a credential, or nil.
func (c *Cache) findLocked(key cacheKey) *cacheEntry {
	matches := func(e *cacheEntry) bool { return e.digest == key.digest && e.common.Value().kind == key.kind }
	return c.entries.Find(maphash.Comparable(c.seed, key.digest), matches)
}

func (c *Cache) deleteLocked(e *cacheEntry) {
	c.entries.Delete(e)
	e.unlink()
	c.bytes -= e.size()
}

func (c *Cache) linkAsNewestLocked(e *cacheEntry) {
	e.newer = &c.ring
	e.older = c.ring.older
	e.newer.older = e
	e.older.newer = e
}

// unlink takes the entry out of the list.
func (e *cacheEntry) unlink() {
	e.newer.older = e.older
	e.older.newer = e.newer
}

// size returns about how many bytes an entry needs. TestCacheIsBounded compares the sum with the heap.
func (e *cacheEntry) size() int {
	const (
		entryBytes  = 112 // the struct, and its part of the table
		commonBytes = 400 // a cacheCommon, and what package unique needs for it
	)

	p := e.common.Value().principal
	p.record = e.record

	size := entryBytes + p.Size()*9/8 // the allocator rounds up by at most an eighth
	if sharesNothing := p.key != nil || p.refresh != nil; sharesNothing {
		size += commonBytes + len(p.headerNames) + p.sample.Size() + len(p.Issuer)
	}
	return size
}

// Size returns about how many bytes of memory the principal refers to, without the struct itself and what it shares
// with others.
func (p *Principal) Size() int {
	const keyBytes = 48 // a keySecret

	size := len(p.record)
	if p.key != nil {
		size += keyBytes
	}
	if p.refresh != nil {
		size += p.refresh.size()
	}
	return size
}
