package auth

import (
	"errors"
	"hash/maphash"
	"sync"
	"time"
)

const (
	cacheShards = 16

	// These limit one generation of a shard; see [tokenCache]. A shard holds two generations, so it has at most 2048
	// entries and 2 MiB of tokens and claims. An entry needs about 300 bytes in addition to that text.
	generationEntries = 1024
	generationBytes   = 1 << 20
)

// errNotCached is a cache miss: the caller must verify the token itself.
var errNotCached = errors.New("not cached")

// tokenCache caches tokens with a valid signature, even if they have expired. Tokens without a valid signature are not
// cached, so a flood of forged tokens cannot evict real ones.
//
// Each shard has a current and a previous generation of entries. When the current generation is full, it replaces the
// previous one. A hit in the previous generation copies the entry to the current one. This is less precise than LRU,
// but hits in the current generation need no write lock.
type tokenCache struct {
	seed   maphash.Seed
	shards [cacheShards]cacheShard
}

type cacheShard struct {
	mu           sync.RWMutex
	current      map[uint64]*cachedToken
	previous     map[uint64]*cachedToken
	currentBytes int // total size of the entries in current
}

// cachedToken is an entry of a tokenCache. It must not be modified after it was added.
type cachedToken struct {
	token         string
	principal     Principal // empty if the token had expired before it was verified
	keyGeneration uint64    // version of the keys that verified the token; any other version is a cache miss
	validFrom     time.Time
	validUntil    time.Time
}

// size returns about how many bytes the text of an entry needs. The claims can be as long as the token.
func (t *cachedToken) size() int {
	size := len(t.token) + len(t.principal.allClaims)
	for _, h := range t.principal.Headers {
		size += len(h.Value)
	}
	for _, value := range t.principal.claimValues {
		size += len(value)
	}
	return size
}

func newTokenCache() *tokenCache {
	c := &tokenCache{seed: maphash.MakeSeed()}
	for i := range c.shards {
		c.shards[i].current = map[uint64]*cachedToken{}
	}
	return c
}

// get returns the principal of a cached token. The error is errExpired or errNotCached. An entry that was cached with
// another keyGeneration is a miss, because the key that verified it may have been removed since. get does not allocate
// for entries in the shard's current generation.
func (c *tokenCache) get(token []byte, keyGeneration uint64, now time.Time) (Principal, error) {
	hash := maphash.Bytes(c.seed, token)
	s := &c.shards[hash%cacheShards]
	entry, isCurrent := s.find(hash)

	// Different tokens can have the same hash.
	if entry == nil || entry.token != string(token) || entry.keyGeneration != keyGeneration {
		return Principal{}, errNotCached
	}

	// If the clock was set back, the token may not be valid yet. Or it may be valid again after it was cached as
	// expired, in which case the entry has no principal. Both need a new verification.
	isExpired := !now.Before(entry.validUntil)
	wasExpired := entry.principal.User == ""
	if now.Before(entry.validFrom) || (wasExpired && !isExpired) {
		return Principal{}, errNotCached
	}

	if !isCurrent {
		s.insert(hash, entry)
	}
	if isExpired {
		return Principal{}, errExpired
	}
	return entry.principal, nil
}

// put adds a token with a valid signature. The cache keeps the string.
func (c *tokenCache) put(token string, entry cachedToken) {
	hash := maphash.String(c.seed, token)
	entry.token = token
	c.shards[hash%cacheShards].insert(hash, &entry)
}

func (s *cacheShard) find(hash uint64) (entry *cachedToken, isCurrent bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()

	entry, isCurrent = s.current[hash]
	if isCurrent {
		return entry, true
	}
	return s.previous[hash], false
}

func (s *cacheShard) insert(hash uint64, entry *cachedToken) {
	size := entry.size()
	if size > generationBytes {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if old, exists := s.current[hash]; exists {
		s.currentBytes -= old.size()
	} else if len(s.current) >= generationEntries {
		s.rotateLocked()
	}
	if s.currentBytes+size > generationBytes {
		s.rotateLocked()
	}

	s.current[hash] = entry
	s.currentBytes += size
}

// rotateLocked makes the current generation the previous one, and starts an empty one. That evicts the entries that
// were only in the previous generation.
func (s *cacheShard) rotateLocked() {
	s.previous = s.current
	s.current = map[uint64]*cachedToken{}
	s.currentBytes = 0
}
