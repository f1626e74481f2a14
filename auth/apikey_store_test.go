package auth

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func policyWithStore(tb testing.TB, at *testutil.Clock, store *apikeys.Store, configured ...APIKey) Policy {
	tb.Helper()
	store.SetConfigured(DescribeAPIKeys(configured))
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:        at.Now,
		Keys:       newTestKeyring(tb, nil),
		APIKeys:    configured,
		StoredKeys: store,
		Claims:     []string{"plan"},
	})
	if err != nil {
		tb.Fatal(err)
	}
	return Policy{Verifier: v}
}

func addKey(tb testing.TB, store *apikeys.Store, info apikeys.Info) Credentials {
	tb.Helper()
	added, err := store.Add(info)
	if err != nil {
		tb.Fatal(err)
	}
	return Credentials{APIKey: []byte(added.Key)}
}

func TestExpiredOrDeletedStoredKeyIsRejected(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(t, at, store, APIKey{Name: "file", Hash: hashOf("the-key")})
	shop := addKey(t, store, apikeys.Info{Name: "shop", Claims: map[string]string{"plan": "pro", "sub": "root"}})
	trial := addKey(t, store, apikeys.Info{Name: "trial", ExpiresAt: at.Now().Add(time.Hour)})

	type outcome struct {
		user string
		plan string
		err  error
	}
	expect := func(c Credentials, want outcome) {
		t.Helper()
		p, err := policy.Authenticate(c)
		if p.User != want.user || p.Claim(0) != want.plan || !errors.Is(err, want.err) {
			t.Errorf("got user %q, plan %q and %v, want %q, %q and %v",
				p.User, p.Claim(0), err, want.user, want.plan, want.err)
		}
	}

	expect(shop, outcome{user: "key:shop", plan: "pro"})
	expect(trial, outcome{user: "key:trial"})
	if recent, _ := store.Recent(1); !recent[0].LastUsedAt.Equal(at.Now()) {
		t.Errorf("got %+v, want a key that was used now", recent)
	}
	expect(Credentials{APIKey: []byte("the-key")}, outcome{user: "key:file"})

	at.Advance(time.Hour)
	expect(trial, outcome{err: ErrOutdated})

	if _, _, err := store.Delete("shop"); err != nil {
		t.Fatal(err)
	}
	again := addKey(t, store, apikeys.Info{Name: "shop"})
	expect(shop, outcome{err: ErrOutdated})
	expect(again, outcome{user: "key:shop"})

	at.Advance(30*24*time.Hour + time.Second)
	list, _ := store.List(t.Context(), "", "", 10)
	if len(list) != 2 || list[0].Source != "config" || list[1].Name != "shop" {
		t.Errorf("got the keys %+v, want file and shop", list)
	}
}

func storeWithKeys(tb testing.TB, n int) (Policy, []Credentials) {
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(tb, at, store)

	var keys []Credentials
	for i := range n {
		info := apikeys.Info{Name: fmt.Sprint("customer-", i), Claims: map[string]string{"plan": "pro"}}
		keys = append(keys, addKey(tb, store, info))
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

func newStore(at *testutil.Clock) *apikeys.Store {
	return apikeys.New(new(replicatedtest.Cluster).Add(at.Now), nil)
}

// keyResult is the outcome of an authentication. Without an error, the credentials are accepted.
type keyResult struct {
	plan string // the claim "plan"
	err  error
}

func expectKey(t *testing.T, what string, p Policy, c Credentials, want keyResult) {
	t.Helper()
	if got, err := p.Authenticate(c); got.Claim(0) != want.plan || !errors.Is(err, want.err) {
		t.Errorf("%s: got the plan %q and %v, want %q and %v", what, got.Claim(0), err, want.plan, want.err)
	}
}

func rotate(t *testing.T, store *apikeys.Store, name string, oldUntil time.Time) Credentials {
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

func update(t *testing.T, store *apikeys.Store, name string, patch apikeys.Patch) apikeys.Info {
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
	key := addKey(t, store, apikeys.Info{
		Name:      "shop",
		Scope:     "a",
		Claims:    map[string]string{"plan": "free", "team": "x", "old": "1"},
		ExpiresAt: at.Now().Add(time.Hour),
	})
	expectKey(t, "at first", policy, key, keyResult{plan: "free"})

	is := update(t, store, "shop", apikeys.Patch{Claims: map[string]*string{"plan": new("pro"), "old": nil}})
	if got := fmt.Sprint(is.Scope, is.Claims, is.ExpiresAt.IsZero()); got != "amap[plan:pro team:x] false" {
		t.Errorf("got %s", got)
	}
	expectKey(t, "after an upgrade", policy, key, keyResult{plan: "pro"})

	at.Advance(time.Hour)
	expectKey(t, "after its expiry", policy, key, keyResult{err: ErrOutdated})
	if _, err := store.Rotate("shop"); !errors.Is(err, apikeys.ErrExpired) {
		t.Errorf("the rotation of an expired key returns %v", err)
	}

	update(t, store, "shop", apikeys.Patch{ExpiresAt: &time.Time{}})
	expectKey(t, "without an expiry", policy, key, keyResult{plan: "pro"})

	_, _, _, err := store.Update("shop", apikeys.Patch{Scope: new("a\nb"), ExpiresAt: new(at.Now())})
	if !strings.Contains(fmt.Sprint(err), "scope: ") || !strings.Contains(err.Error(), "expires_at: ") {
		t.Errorf("got %v, want errors about scope and expires_at", err)
	}
}

func TestRotatedSecretsOverlap(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	policy := policyWithStore(t, at, store)

	first := addKey(t, store, apikeys.Info{Name: "shop", Claims: map[string]string{"plan": "pro"}})
	second := rotate(t, store, "shop", at.Now().Add(time.Hour))
	third := rotate(t, store, "shop", at.Now().Add(2*time.Hour))
	expectKey(t, "the first secret at once", policy, first, keyResult{plan: "pro"})

	at.Advance(time.Hour)
	expectKey(t, "the first secret, which the second rotation has not prolonged", policy, first, keyResult{
		err: ErrOutdated,
	})
	expectKey(t, "the second secret", policy, second, keyResult{plan: "pro"})
	if p, _ := policy.Authenticate(third); p.User != "key:shop" {
		t.Errorf("the new secret is the user %q", p.User)
	}

	_, _, _ = store.Delete("shop")
	expectKey(t, "the second secret of a deleted key", policy, second, keyResult{err: ErrOutdated})
	expectKey(t, "the third secret of a deleted key", policy, third, keyResult{err: ErrOutdated})
}

// A partitioned node updates keys after the other nodes have deleted or rotated them.
func TestLaterChangesDoNotRestoreAccess(t *testing.T) {
	t.Parallel()
	at := newClock()
	network := replicatedtest.Cluster{}
	a := apikeys.New(network.Add(at.Now), nil)
	b := apikeys.New(network.Add(at.Now), nil)
	deleted := addKey(t, a, apikeys.Info{Name: "deleted"})
	rotated := addKey(t, a, apikeys.Info{Name: "rotated"})
	twiceA := addKey(t, a, apikeys.Info{Name: "twice"})
	twiceB := addKey(t, b, apikeys.Info{Name: "twice"})
	network.Sync()

	_, _, _ = a.Delete("deleted")
	_, _, _ = a.Delete("twice")
	current := rotate(t, a, "rotated", at.Now())

	at.Advance(time.Minute)
	update(t, b, "deleted", apikeys.Patch{Scope: new("a")})
	update(t, b, "rotated", apikeys.Patch{Claims: map[string]*string{"plan": new("pro")}})
	late := rotate(t, b, "deleted", at.Now().Add(time.Hour))
	network.Sync()

	for _, store := range []*apikeys.Store{a, b} {
		policy := policyWithStore(t, at, store)
		for i, key := range []Credentials{deleted, late, rotated, twiceA, twiceB} {
			expectKey(t, fmt.Sprint("ended secret ", i), policy, key, keyResult{err: ErrOutdated})
		}
		expectKey(t, "the current secret", policy, current, keyResult{plan: "pro"})
	}
}

func TestNotLoadedIsNotEmpty(t *testing.T) {
	t.Parallel()
	at := newClock()
	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read
	group := replicated.NewGroup(replicated.Options{Now: at.Now, Store: inRedis})
	options := Options{
		Now:         at.Now,
		Keys:        newTestKeyring(t, nil),
		APIKeys:     []APIKey{{Name: "file", Hash: hashOf("the-key")}},
		StoredKeys:  apikeys.New(group, nil),
		Revocations: revocation.New(group),
	}
	token, _ := SignToken(Issuers{testConfig()}, "alice", time.Hour, at.Now(), nil)
	generated, _ := NewAPIKey("a")

	for failsOpen, wantForToken := range map[bool]error{false: ErrNotLoaded, true: nil} {
		t.Run(fmt.Sprint("fails open ", failsOpen), func(t *testing.T) {
			options.FailsOpen = failsOpen
			v, err := NewVerifier(Issuers{testConfig()}, options)
			if err != nil {
				t.Fatal(err)
			}
			policy := Policy{Verifier: v}

			valid := Credentials{Authorization: []byte("Bearer " + token)}
			forged := Credentials{Authorization: []byte("Bearer " + token + "x")}
			expectKey(t, "a valid token", policy, valid, keyResult{err: wantForToken})
			expectKey(t, "a forged token", policy, forged, keyResult{err: ErrInvalid})
			expectKey(t, "a key of the file", policy, Credentials{APIKey: []byte("the-key")}, keyResult{err: nil})
			expectKey(t, "another key", policy, Credentials{APIKey: []byte(generated)}, keyResult{err: ErrNotLoaded})
			if !v.IsAPIKey([]byte(generated)) || v.IsAPIKey([]byte("sk-of-the-upstream")) {
				t.Error("upstreams must get their own keys, and none that may be one of the gateway")
			}
		})
	}
}

func TestCredentialsWaitForTheBlocks(t *testing.T) {
	t.Parallel()
	at := newClock()
	areLoaded := false
	v, err := NewVerifier(Issuers{testConfig()}, Options{
		Now:             at.Now,
		Keys:            newTestKeyring(t, nil),
		APIKeys:         []APIKey{{Name: "file", Hash: hashOf("the-key")}},
		AreBlocksLoaded: func() bool { return areLoaded },
	})
	if err != nil {
		t.Fatal(err)
	}
	policy := Policy{Verifier: v}
	token, _ := SignToken(Issuers{testConfig()}, "alice", time.Hour, at.Now(), nil)
	valid := Credentials{Authorization: []byte("Bearer " + token)}
	generated, _ := NewAPIKey("a")

	expectKey(t, "a token", policy, valid, keyResult{err: ErrNotLoaded})
	expectKey(t, "a key of the file", policy, Credentials{APIKey: []byte("the-key")}, keyResult{})
	expectKey(t, "another key", policy, Credentials{APIKey: []byte(generated)}, keyResult{err: ErrNotLoaded})

	areLoaded = true
	expectKey(t, "a token afterwards", policy, valid, keyResult{})
}

func TestDryRunDoesNotGuessTheClaimsOfAKeyThatIsNotLoaded(t *testing.T) {
	t.Parallel()
	at := newClock()
	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read
	group := replicated.NewGroup(replicated.Options{Now: at.Now, Store: inRedis})

	dryRun := &DryRun{Claims: map[string]string{"sub": "key:shop"}}
	policy := dryRun.Policy(policyWithStore(t, at, apikeys.New(group, nil)))

	_, err := policy.Authenticate(Credentials{Authorization: []byte(dryRun.Authorization())})
	if !errors.Is(err, ErrNotLoaded) {
		t.Errorf("got %v, want %v", err, ErrNotLoaded)
	}
}

func TestDeletionBeforeTheKeysAreLoaded(t *testing.T) {
	t.Parallel()
	at := newClock()
	network := replicatedtest.Cluster{}
	group := network.Add(at.Now)
	loaded := apikeys.New(group, nil)
	policy := policyWithStore(t, at, loaded)
	leaked := addKey(t, loaded, apikeys.Info{Name: "shop", CreatedAt: at.Now()})
	rotated := rotate(t, loaded, "shop", at.Now().Add(time.Hour))
	other := addKey(t, loaded, apikeys.Info{Name: "other", CreatedAt: at.Now()})
	expectKey(t, "at first", policy, leaked, keyResult{err: nil})

	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read
	cold := replicated.NewGroup(replicated.Options{
		Now:     func() time.Time { return at.Now().Add(time.Minute) },
		Store:   inRedis,
		Members: func() []string { return []string{"0"} },
		Send:    func(_ []string, message []byte) { _ = group.Merge(message) },
	})
	_, changes, err := apikeys.New(cold, nil).Delete("shop")
	if err != nil {
		t.Fatal(err)
	}
	cold.Publish(changes...)

	again := addKey(t, loaded, apikeys.Info{Name: "shop", CreatedAt: at.Now()})
	later := apikeys.New(network.Add(at.Now), nil)
	network.Sync()
	for _, policy := range []Policy{policy, policyWithStore(t, at, later)} {
		expectKey(t, "the deleted key", policy, leaked, keyResult{err: ErrOutdated})
		expectKey(t, "its second secret", policy, rotated, keyResult{err: ErrOutdated})
		expectKey(t, "another key", policy, other, keyResult{err: nil})
		expectKey(t, "a new key with the name, from a clock that is behind", policy, again, keyResult{err: nil})
	}
}
