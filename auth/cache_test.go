package auth

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// addUser caches a token for a user with a UUID, a token ID and one more claim, and returns its key. The entry needs
// about 240 bytes plus the claim, and has not expired for isCached.
func addUser(c *Cache, user int, claim string) cacheKey {
	uuid := func() string { return fmt.Sprintf("%08d-1111-2222-3333-444444444444", user) }
	name := uuid()
	key := tokenKey([]byte(name))

	id := identity{
		user:         name,
		headerNames:  headerNamesOf([]forwardedClaim{{claim: "sub", header: "X-User-ID"}}),
		headerValues: []string{name},
		claimValues:  []string{claim},
		tokenID:      uuid(),
		claimSet:     claimSetOf(map[string]any{"iss": "idp", "sub": name, "jti": name, "plan": claim}),
	}
	c.put(key, cacheResult{principal: id.principal(), validUntil: toUnixMilli(time.Unix(10, 0))})
	return key
}

// isCached looks an entry up, which also makes it the most recently used one.
func isCached(c *Cache, key cacheKey) bool {
	_, err := c.get(key, cacheVersion{}, time.Unix(0, 0))
	return err == nil
}

// heapBytes returns the size of the live heap.
func heapBytes() int {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// Both cases add several times as much as the cache may hold. The test is not parallel, because it measures the heap of
// the whole process.
func TestCacheIsBounded(t *testing.T) {
	const maxBytes = 8 << 20

	f := func(name string, users int, claim string) {
		t.Run(name, func(t *testing.T) {
			before := heapBytes()
			cache := NewCache(maxBytes)
			var newest cacheKey
			for user := range users {
				newest = addUser(cache, user, claim)
			}

			if used := heapBytes() - before; used > maxBytes*11/10 { // 10% of slack: the cache estimates its size
				t.Errorf("the cache takes %d bytes of the heap, want about %d", used, maxBytes)
			}
			if !isCached(cache, newest) {
				t.Error("the newest entry was evicted")
			}
		})
	}

	f("small claims", 100_000, "pro")                   // about 24 MB
	f("large claims", 5000, strings.Repeat("x", 8<<10)) // about 40 MB
}

// A container with 512 MiB gives the cache an eighth of its GOMEMLIMIT of 460 MiB. That is 600 bytes
// for each user. The oldest entry would be evicted first, so if it is there, all are.
func TestCacheHolds100000UsersInTheDefaultContainer(t *testing.T) {
	t.Parallel()
	cache := NewCache(460 << 20 / 8)

	oldest := addUser(cache, 0, "pro")
	for user := 1; user < 100_000; user++ {
		addUser(cache, user, "pro")
	}

	if !isCached(cache, oldest) {
		t.Errorf("the cache holds only %d users", cache.entries.Len())
	}
}

func TestCacheEvictsTheLeastRecentlyUsedToken(t *testing.T) {
	t.Parallel()
	cache := NewCache(10_000) // bytes, for far fewer than 100 users

	active := addUser(cache, 0, "pro")
	idle := addUser(cache, 1, "pro")
	for user := 2; user < 100; user++ {
		addUser(cache, user, "pro")
		if !isCached(cache, active) { // this lookup is what keeps the user active
			t.Fatalf("the active user was evicted by user %d", user)
		}
	}

	if isCached(cache, idle) {
		t.Error("the idle user was not evicted")
	}
}

func TestReplacedEntryIsNotCountedTwice(t *testing.T) {
	t.Parallel()
	cache := NewCache(10_000) // bytes, for far fewer than 100 users

	other := addUser(cache, 0, "pro")
	// One user is stored again and again. If each time counted, that would overflow the cache.
	for range 100 {
		addUser(cache, 1, "pro")
	}

	if !isCached(cache, other) {
		t.Error("one user has evicted another from a nearly empty cache")
	}
}

// The cache has plenty of room here. But each new token evicts expired ones, so only the last round remains.
func TestExpiredTokensDoNotFillTheCache(t *testing.T) {
	t.Parallel()
	const users = 10
	clock := newClock()
	verifier := newTestVerifier(t, testConfig(), clock)

	// In each round, all tokens have expired, and each user gets a new one.
	for range 5 {
		for user := range users {
			claims := validClaims(clock, jwt.MapClaims{"sub": fmt.Sprint("user-", user)})
			if _, err := verify(verifier, signHS256(t, claims)); err != nil {
				t.Fatal(err)
			}
		}
		clock.Advance(2 * time.Hour) // a token is valid for one hour
	}

	if got := verifier.cache.entries.Len(); got != users {
		t.Errorf("the cache has %d entries for %d users", got, users)
	}
}

// A reload keeps the cached tokens, unless it changes how tokens are verified or what is kept of them.
func TestCacheOutlivesVerifiersWithEqualSettings(t *testing.T) {
	t.Parallel()

	type testCase struct {
		change     func(*Config, *Options)
		wantCached bool
		wantErr    error
	}
	f := func(name string, test testCase) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			clock := newClock()
			ring := newTestKeyring(t, nil)
			cache := NewCache(DefaultCacheBytes)
			newPolicy := func(change func(*Config, *Options)) Policy {
				config := testConfig()
				options := Options{Now: clock.Now, Keys: ring, Cache: cache, Claims: []string{"plan"}}
				change(&config, &options)

				verifier := mustNewVerifier(t, Issuers{config}, options)
				return Policy{Verifier: verifier}
			}
			token := signHS256(t, validClaims(clock, nil))
			credentials := bearer(token)

			// A request that still has the old configuration caches the token after the reload.
			before := newPolicy(func(*Config, *Options) {})
			after := newPolicy(test.change)
			if _, err := before.Authenticate(credentials); err != nil {
				t.Fatal(err)
			}

			if got := after.IsKnown(credentials); got != test.wantCached {
				t.Errorf("the token is cached: got %t, want %t", got, test.wantCached)
			}
			if _, err := after.Authenticate(credentials); !errors.Is(err, test.wantErr) {
				t.Errorf("got %v, want %v", err, test.wantErr)
			}
		})
	}

	f("no change", testCase{change: func(*Config, *Options) {}, wantCached: true})
	f("a new API key", testCase{
		change:     func(_ *Config, o *Options) { o.APIKeys = []APIKey{{Name: "one", Hash: hashOf("key-one")}} },
		wantCached: true,
	})
	// The cached result no longer counts, and the token fails under the new settings.
	f("another secret", testCase{
		change:  func(c *Config, _ *Options) { c.Secret = secret.List{"another secret of more than 32 bytes"} },
		wantErr: ErrInvalid,
	})
	f("an audience", testCase{
		change:  func(c *Config, _ *Options) { c.Audience = []string{"shop"} },
		wantErr: ErrInvalid,
	})
	// The token is still valid, but is verified again, because its entry lacks what the new settings need.
	f("another forwarded claim", testCase{
		change: func(c *Config, _ *Options) { c.ForwardClaims["email"] = "X-Email" },
	})
	f("another claim for limits", testCase{change: func(_ *Config, o *Options) { o.Claims = []string{"team"} }})
	f("claims for middleware", testCase{change: func(_ *Config, o *Options) { o.KeepsAllClaims = true }})
	f("a requirement", testCase{
		change: func(_ *Config, o *Options) { o.Requirements = []Requirement{{Scope: "admin"}} },
	})
}
