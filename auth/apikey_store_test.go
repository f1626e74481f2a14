package auth

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/internal/replicated/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

func policyWithStore(tb testing.TB, at *clock, store *KeyStore, configured ...APIKey) Policy {
	tb.Helper()
	store.SetConfigured(configured)
	v, err := NewVerifier(Issuers{testConfig()}, Options{Now: at.now, Keys: newTestKeyring(tb, nil), APIKeys: configured, StoredKeys: store, Claims: []string{"plan"}})
	if err != nil {
		tb.Fatal(err)
	}
	return Policy{Verifier: v}
}

func addKey(tb testing.TB, store *KeyStore, info KeyInfo) Credentials {
	tb.Helper()
	added, err := store.Add(info)
	if err != nil {
		tb.Fatal(err)
	}
	return Credentials{APIKey: []byte(added.Key)}
}

func TestStoredKeyEndsWhenItExpiresOrIsDeleted(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(t, at, store, APIKey{Name: "file", Hash: hashOf("the-key")})
	shop := addKey(t, store, KeyInfo{Name: "shop", Claims: map[string]string{"plan": "pro", "sub": "root"}})
	trial := addKey(t, store, KeyInfo{Name: "trial", ExpiresAt: at.time.Add(time.Hour)})
	f := func(c Credentials, user, plan string, want error) {
		t.Helper()
		if p, err := policy.Authenticate(c); p.User != user || p.Claim(0) != plan || !errors.Is(err, want) {
			t.Errorf("got user %q, plan %q and %v, want %q, %q and %v", p.User, p.Claim(0), err, user, plan, want)
		}
	}
	f(shop, "key:shop", "pro", nil)
	f(trial, "key:trial", "", nil)
	f(Credentials{APIKey: []byte("the-key")}, "key:file", "", nil)
	at.time = at.time.Add(time.Hour)
	f(trial, "", "", ErrOutdated)
	if _, _, err := store.Delete("shop"); err != nil {
		t.Fatal(err)
	}
	again := addKey(t, store, KeyInfo{Name: "shop"})
	f(shop, "", "", ErrOutdated)
	f(again, "key:shop", "", nil)
	at.time = at.time.Add(expiredTime + time.Second)
	if list, _ := store.List(t.Context(), "", 10); len(list) != 2 || list[0].Source != "config" || list[1].Name != "shop" {
		t.Errorf("got the keys %+v, want file and shop", list)
	}
}

func TestKeyStoreErrors(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	store.SetConfigured([]APIKey{{Name: "file"}})
	addKey(t, store, KeyInfo{Name: "shop"})
	f := func(info KeyInfo, want string) {
		t.Helper()
		if _, err := store.Add(info); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%+v: got %v, want %s", info, err, want)
		}
	}
	f(KeyInfo{Name: "shop"}, ErrKeyExists.Error())
	f(KeyInfo{Name: "file"}, ErrKeyExists.Error())
	f(KeyInfo{Name: "a b"}, "name: ")
	f(KeyInfo{Name: ".."}, "name: ")
	f(KeyInfo{Name: "a", Scope: "a\nb"}, "scope: ")
	f(KeyInfo{Name: "a", Claims: map[string]string{"plan": "\r"}}, "claims.plan: ")
	f(KeyInfo{Name: "a", ExpiresAt: at.time}, "expires_at: ")
	for name, want := range map[string]error{"file": ErrKeyInConfig, "other": ErrNoSuchKey} {
		if _, _, err := store.Delete(name); !errors.Is(err, want) {
			t.Errorf("Delete(%q) returns %v, want %v", name, err, want)
		}
	}
}

func storeWithKeys(tb testing.TB, n int) (Policy, []Credentials) {
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(tb, at, store)
	var keys []Credentials
	for i := range n {
		keys = append(keys, addKey(tb, store, KeyInfo{Name: fmt.Sprint("customer-", i), Claims: map[string]string{"plan": "pro"}}))
		if _, err := policy.Authenticate(keys[i]); err != nil {
			tb.Fatal(err)
		}
	}
	return policy, keys
}

func TestStoredKeysNeedNoAllocation(t *testing.T) {
	policy, keys := storeWithKeys(t, 3000)
	i := 0
	if got := testing.AllocsPerRun(1000, func() { i++; _, _ = policy.Authenticate(keys[i]) }); got != 0 {
		t.Errorf("got %v allocations, want 0", got)
	}
}

func BenchmarkStoredKey(b *testing.B) {
	for _, n := range []int{1, 10_000} {
		b.Run(fmt.Sprint(n, " keys"), func(b *testing.B) {
			policy, keys := storeWithKeys(b, n)
			for i := 0; b.Loop(); i++ {
				_, _ = policy.Authenticate(keys[i%n])
			}
		})
	}
}

func newStore(at *clock) *KeyStore { return NewKeyStore(new(replicatedtest.Network).Add(at.now), nil) }

func expectKey(t *testing.T, what string, p Policy, c Credentials, plan string, want error) {
	t.Helper()
	if got, err := p.Authenticate(c); got.Claim(0) != plan || !errors.Is(err, want) {
		t.Errorf("%s: got the plan %q and %v, want %q and %v", what, got.Claim(0), err, plan, want)
	}
}

func rotate(t *testing.T, store *KeyStore, name string, oldUntil time.Time) Credentials {
	t.Helper()
	added, err := store.Rotate(name)
	if err == nil {
		_, err = added.EndOthers(oldUntil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return Credentials{APIKey: []byte(added.Key)}
}

func update(t *testing.T, store *KeyStore, name string, patch KeyPatch) KeyInfo {
	t.Helper()
	_, is, _, err := store.Update(name, patch)
	if err != nil {
		t.Fatal(err)
	}
	return is
}

func TestUpdateChangesOnlyWhatItNames(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(t, at, store)
	key := addKey(t, store, KeyInfo{Name: "shop", Scope: "a", Claims: map[string]string{"plan": "free", "team": "x", "old": "1"}, ExpiresAt: at.time.Add(time.Hour)})
	expectKey(t, "at first", policy, key, "free", nil)
	is := update(t, store, "shop", KeyPatch{Claims: map[string]*string{"plan": new("pro"), "old": nil}})
	if got := fmt.Sprint(is.Scope, is.Claims, is.ExpiresAt.IsZero()); got != "amap[plan:pro team:x] false" {
		t.Errorf("got %s", got)
	}
	expectKey(t, "after an upgrade", policy, key, "pro", nil)
	at.time = at.time.Add(time.Hour)
	expectKey(t, "after its expiry", policy, key, "", ErrOutdated)
	update(t, store, "shop", KeyPatch{ExpiresAt: &time.Time{}})
	expectKey(t, "without an expiry", policy, key, "pro", nil)
	if _, _, _, err := store.Update("shop", KeyPatch{Scope: new("a\nb"), ExpiresAt: &at.time}); !strings.Contains(fmt.Sprint(err), "scope: ") || !strings.Contains(err.Error(), "expires_at: ") {
		t.Errorf("got %v, want errors about scope and expires_at", err)
	}
}

func TestUpdateKeepsFieldsOfLaterReleases(t *testing.T) {
	t.Parallel()
	store, entry := newStore(newClock()), keyEntry+strings.Repeat("x", 32)
	_, _ = store.shared.Set(entry, []byte(`{"name": "shop", "only_from": "10.0.0.0/8"}`), time.Time{})
	update(t, store, "shop", KeyPatch{Scope: new("a")})
	if got := string(store.shared.Get(entry)); !strings.Contains(got, `"only_from":"10.0.0.0/8"`) {
		t.Errorf("got %s", got)
	}
}

func TestRotatedSecretsOverlap(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(t, at, store)
	first := addKey(t, store, KeyInfo{Name: "shop", Claims: map[string]string{"plan": "pro"}})
	second := rotate(t, store, "shop", at.time.Add(time.Hour))
	third := rotate(t, store, "shop", at.time.Add(2*time.Hour))
	expectKey(t, "the first secret at once", policy, first, "pro", nil)
	at.time = at.time.Add(time.Hour)
	expectKey(t, "the first secret, which the second rotation has not prolonged", policy, first, "", ErrOutdated)
	expectKey(t, "the second secret", policy, second, "pro", nil)
	if p, _ := policy.Authenticate(third); p.User != "key:shop" {
		t.Errorf("the new secret is the user %q", p.User)
	}
	_, _, _ = store.Delete("shop")
	expectKey(t, "the second secret of a deleted key", policy, second, "", ErrOutdated)
	expectKey(t, "the third secret of a deleted key", policy, third, "", ErrOutdated)
}

// A node that is cut off changes keys later than the others have ended them.
func TestLaterChangesBringNoAccessBack(t *testing.T) {
	t.Parallel()
	at, network := newClock(), replicatedtest.Network{}
	a, b := NewKeyStore(network.Add(at.now), nil), NewKeyStore(network.Add(at.now), nil)
	deleted, rotated := addKey(t, a, KeyInfo{Name: "deleted"}), addKey(t, a, KeyInfo{Name: "rotated"})
	twiceA, twiceB := addKey(t, a, KeyInfo{Name: "twice"}), addKey(t, b, KeyInfo{Name: "twice"})
	network.Sync()
	_, _, _ = a.Delete("deleted")
	_, _, _ = a.Delete("twice")
	current := rotate(t, a, "rotated", at.time)
	at.time = at.time.Add(time.Minute)
	update(t, b, "deleted", KeyPatch{Scope: new("a")})
	update(t, b, "rotated", KeyPatch{Claims: map[string]*string{"plan": new("pro")}})
	late := rotate(t, b, "deleted", at.time.Add(time.Hour))
	network.Sync()
	for _, store := range []*KeyStore{a, b} {
		policy := policyWithStore(t, at, store)
		for i, key := range []Credentials{deleted, late, rotated, twiceA, twiceB} {
			expectKey(t, fmt.Sprint("ended secret ", i), policy, key, "", ErrOutdated)
		}
		expectKey(t, "the current secret", policy, current, "pro", nil)
	}
}

func TestListHasPages(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())
	store.SetConfigured([]APIKey{{Name: "c"}})
	for _, name := range []string{"e", "a", "d", "b"} {
		addKey(t, store, KeyInfo{Name: name})
	}
	got := ""
	for after, isLast := "", false; !isLast; isLast = after == "" {
		var keys []ListedKey
		keys, after = store.List(t.Context(), after, 2)
		for _, k := range keys {
			got += k.Name
		}
		got += "|"
	}
	if got != "ab|cd|e|" {
		t.Errorf("got the pages %s", got)
	}
}

// memoryUses is a [UseStore].
type memoryUses map[string]int64

func (m memoryUses) Record(_ context.Context, times map[string]int64) error {
	for name, at := range times {
		m[name] = max(m[name], at)
	}
	return nil
}
func (m memoryUses) Get(context.Context, []string) (map[string]int64, error) { return m, nil }
func (m memoryUses) Latest(context.Context, int) (map[string]int64, error)   { return nil, nil }

func TestLastUseCountsAllNodes(t *testing.T) {
	t.Parallel()
	at, network, uses := newClock(), replicatedtest.Network{}, memoryUses{}
	first, second := NewKeyStore(network.Add(at.now), uses), NewKeyStore(network.Add(at.now), uses)
	lastUse := func() time.Time {
		keys, _ := first.List(t.Context(), "", 1)
		return keys[0].LastUsedAt
	}
	key := addKey(t, first, KeyInfo{Name: "shop", CreatedAt: at.time})
	network.Sync()
	_, _ = policyWithStore(t, at, first).Authenticate(key)
	at.time = at.time.Add(time.Minute)
	_, _ = policyWithStore(t, at, second).Authenticate(key)
	second.exchangeUses(t.Context())
	first.exchangeUses(t.Context())
	if got := lastUse(); !got.Equal(at.time) {
		t.Errorf("got the last use %v, want %v", got, at.time)
	}
	uses["shop"] = at.time.Unix() + 1
	if got := lastUse(); !got.Equal(at.time) {
		t.Errorf("got the last use %v from the future", got)
	}
	_, _, _ = first.Delete("shop")
	if first.exchangeUses(t.Context()); len(first.uses.byName) > 0 {
		t.Error("the use of a deleted key remains")
	}
	addKey(t, first, KeyInfo{Name: "shop", CreatedAt: at.time.Add(time.Hour)})
	if got := lastUse(); !got.IsZero() {
		t.Errorf("a new key with the same name was used at %v", got)
	}
}

func TestNotLoadedIsNotEmpty(t *testing.T) {
	t.Parallel()
	at := newClock()
	inRedis, _ := replicated.NewStore(redisclient.Hashes{}, []secret.String{"key"})
	group := replicated.NewGroup(replicated.Options{Now: at.now, Store: inRedis})
	options := Options{
		Now: at.now, Keys: newTestKeyring(t, nil), APIKeys: []APIKey{{Name: "file", Hash: hashOf("the-key")}},
		StoredKeys: NewKeyStore(group, nil), Revocations: revocation.New(group),
	}
	token, _ := SignToken(Issuers{testConfig()}, "alice", time.Hour, at.time)
	generated, _ := NewAPIKey("a")
	for failsOpen, wantForToken := range map[bool]error{false: ErrNotLoaded, true: nil} {
		options.FailsOpen = failsOpen
		v, err := NewVerifier(Issuers{testConfig()}, options)
		if err != nil {
			t.Fatal(err)
		}
		policy := Policy{Verifier: v}
		expectKey(t, "a valid token", policy, Credentials{Authorization: []byte("Bearer " + token)}, "", wantForToken)
		expectKey(t, "a forged token", policy, Credentials{Authorization: []byte("Bearer " + token + "x")}, "", ErrInvalid)
		expectKey(t, "a key of the file", policy, Credentials{APIKey: []byte("the-key")}, "", nil)
		expectKey(t, "another key", policy, Credentials{APIKey: []byte(generated)}, "", ErrNotLoaded)
		if !v.IsAPIKey([]byte(generated)) || v.IsAPIKey([]byte("sk-of-the-upstream")) {
			t.Error("upstreams must get their own keys, and none that may be one of the gateway")
		}
	}
}
