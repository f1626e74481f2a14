package auth

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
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
	key, err := store.Add(info)
	if err != nil {
		tb.Fatal(err)
	}
	return Credentials{APIKey: []byte(key)}
}

func stateOf(s interface{ MarshalBinary() ([]byte, error) }) []byte {
	text, _ := s.MarshalBinary()
	return text
}

func TestStoredKeyEndsWhenItExpiresOrIsWithdrawn(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := NewKeyStore(at.now)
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
	if _, err := store.Withdraw("shop"); err != nil {
		t.Fatal(err)
	}
	again := addKey(t, store, KeyInfo{Name: "shop"})
	f(shop, "", "", ErrOutdated)
	f(again, "key:shop", "", nil)
	if strings.Contains(string(stateOf(store)), string(again.APIKey)) {
		t.Error("the shared state contains a key")
	}
	at.time = at.time.Add(expiredTime + time.Second)
	if list := store.List(); len(list) != 2 || list[0].Source != "config" || list[1].Name != "shop" {
		t.Errorf("got the keys %+v, want file and shop", list)
	}
}

func TestKeyStoreErrors(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := NewKeyStore(at.now)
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
		if _, err := store.Withdraw(name); !errors.Is(err, want) {
			t.Errorf("Withdraw(%q) returns %v, want %v", name, err, want)
		}
	}
}

// An old message, such as an old copy in Redis, does not bring a withdrawn key back.
func TestKeyStoresAgreeInAnyOrder(t *testing.T) {
	t.Parallel()
	at := newClock()
	messages := [][]byte{[]byte(`[null, 1, {"name": "no-hash"}]`)}
	first, second := NewKeyStore(at.now), NewKeyStore(at.now)
	for _, s := range []*KeyStore{first, second} {
		s.SetBroadcast(func(message []byte) { messages = append(messages, message) })
		addKey(t, s, KeyInfo{Name: "twice"})
	}
	addKey(t, second, KeyInfo{Name: "stays"})
	if err := first.Merge(stateOf(second)); err != nil {
		t.Fatal(err)
	}
	if _, err := first.Withdraw("twice"); err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		s := NewKeyStore(at.now)
		for _, i := range random.Perm(2 * len(messages)) {
			if err := s.Merge(messages[i/2]); err != nil {
				t.Fatal(err)
			}
		}
		if list := s.List(); len(list) != 1 || list[0].Name != "stays" || string(stateOf(s)) != string(stateOf(first)) {
			t.Fatalf("got %s, want %s", stateOf(s), stateOf(first))
		}
	}
}

func TestFullKeyStoreStillWithdraws(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := NewKeyStore(at.now)
	var withdrawals []storedKey
	for i := range maxWithdrawn + 5 {
		withdrawals = append(withdrawals, storedKey{
			KeyInfo: KeyInfo{Name: fmt.Sprintf("%064d", i)}, Hash: string(hashOf(fmt.Sprint(i))), WithdrawnAt: at.time.Add(-time.Duration(i+1) * time.Second).UTC(),
		})
	}
	message, _ := json.Marshal(withdrawals)
	err := store.Merge(message)
	for i := 0; err == nil; i++ {
		_, err = store.Add(KeyInfo{Name: fmt.Sprint(i), Scope: strings.Repeat("x", 4000)})
	}
	if !errors.Is(err, ErrTooManyKeys) {
		t.Fatal(err)
	}
	if _, err := store.Withdraw("0"); err != nil {
		t.Error(err)
	}
	addKey(t, store, KeyInfo{Name: "fits-again", Scope: strings.Repeat("x", 3900)})
	state := string(stateOf(store))
	if got := strings.Count(state, "withdrawn_at"); got != maxWithdrawn || !strings.Contains(state, `{"name":"0",`) || len(state) > 6<<20 {
		t.Errorf("got %d withdrawals in %d bytes, want the newest %d in at most 6 MiB", got, len(state), maxWithdrawn)
	}
}

func TestLastUseIsThatOfAllNodes(t *testing.T) {
	t.Parallel()
	at := newClock()
	first, second := NewKeyStore(at.now), NewKeyStore(at.now)
	first.SetBroadcast(func(message []byte) { _ = second.Merge(message) })
	key := addKey(t, first, KeyInfo{Name: "shop", CreatedAt: at.time})
	_, _ = policyWithStore(t, at, first).Authenticate(key)
	at.time = at.time.Add(time.Minute)
	_, _ = policyWithStore(t, at, second).Authenticate(key)
	future := fmt.Sprintf(`[{"name": "shop", "at": %d}]`, at.time.Unix()+1)
	if err := errors.Join(second.Uses.Merge(stateOf(first.Uses)), first.Uses.Merge(stateOf(second.Uses)), first.Uses.Merge([]byte(future))); err != nil {
		t.Fatal(err)
	}
	if got := first.List()[0].LastUsedAt; !got.Equal(at.time) {
		t.Errorf("got the last use %v, want %v", got, at.time)
	}
	_, _ = first.Withdraw("shop")
	addKey(t, first, KeyInfo{Name: "shop", CreatedAt: at.time.Add(time.Second)})
	if got := first.List()[0].LastUsedAt; !got.IsZero() {
		t.Errorf("a new key with the same name was used at %v", got)
	}
	if _, _ = first.Withdraw("shop"); string(stateOf(first.Uses)) != "[]" {
		t.Errorf("the uses of deleted keys remain: %s", stateOf(first.Uses))
	}
}

func storeWithKeys(tb testing.TB, n int) (Policy, []Credentials) {
	at := newClock()
	store := NewKeyStore(at.now)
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
