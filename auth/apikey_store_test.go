package auth

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/auth/revocation"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
)

func TestExpiredOrDeletedStoredKeyIsRejected(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	policy := policyWithStore(t, clock, store, APIKey{Name: "file", Hash: hashOf("the-key")})
	shop := addKey(t, store, apikeys.Info{Name: "shop", Claims: map[string]string{"plan": "pro", "sub": "root"}})
	trial := addKey(t, store, apikeys.Info{Name: "trial", ExpiresAt: clock.Now().Add(time.Hour)})

	type outcome struct {
		user string
		plan string
		err  error
	}
	expect := func(credentials Credentials, want outcome) {
		t.Helper()
		principal, err := policy.Authenticate(credentials)
		if principal.User != want.user || principal.Claim(0) != want.plan || !errors.Is(err, want.err) {
			t.Errorf("got user %q, plan %q and %v, want %q, %q and %v",
				principal.User, principal.Claim(0), err, want.user, want.plan, want.err)
		}
	}

	expect(shop, outcome{user: "key:shop", plan: "pro"}) // its claim sub cannot replace the user
	expect(trial, outcome{user: "key:trial"})

	// Authenticating has recorded the time of the use.
	if recent, _ := store.Recent(1); !recent[0].LastUsedAt.Equal(clock.Now()) {
		t.Errorf("got %+v, want a key that was used now", recent)
	}

	// The key of the configuration file works beside the stored ones.
	expect(Credentials{APIKey: []byte("the-key")}, outcome{user: "key:file"})

	clock.Advance(time.Hour)
	expect(trial, outcome{err: ErrOutdated}) // it has expired

	// A new key with the name of a deleted one does not revive the old secret.
	if _, _, err := store.Delete("shop"); err != nil {
		t.Fatal(err)
	}
	again := addKey(t, store, apikeys.Info{Name: "shop"})
	expect(shop, outcome{err: ErrOutdated})
	expect(again, outcome{user: "key:shop"})

	// An expired key is listed for 30 days (expiredTime in package apikeys). After that, "trial" is gone.
	clock.Advance(30*24*time.Hour + time.Second)
	list, _ := store.List(t.Context(), "", "", 10) // all keys, sorted by name
	if len(list) != 2 || list[0].Source != "config" || list[1].Name != "shop" {
		t.Errorf("got the keys %+v, want file and shop", list)
	}
}

// storeWithKeys returns a policy with n stored keys, each of which has been used once, and the keys.
func storeWithKeys(tb testing.TB, n int) (Policy, []Credentials) {
	clock := newClock()
	store := newStore(clock)
	policy := policyWithStore(tb, clock, store)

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

// Only the first use of a key may allocate, and storeWithKeys has used each key once.
func TestStoredKeysNeedNoAllocation(t *testing.T) {
	policy, keys := storeWithKeys(t, 3000) // any number above the 1001 calls below

	// Each run uses another key, so that remembering only a few keys is not enough.
	next := 0
	allocations := testing.AllocsPerRun(1000, func() {
		next++
		_, _ = policy.Authenticate(keys[next])
	})

	if allocations != 0 {
		t.Errorf("got %v allocations, want 0", allocations)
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

func TestUpdateChangesOnlyWhatItNames(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	policy := policyWithStore(t, clock, store)
	key := addKey(t, store, apikeys.Info{
		Name:      "shop",
		Scope:     "a",
		Claims:    map[string]string{"plan": "free", "team": "x", "old": "1"},
		ExpiresAt: clock.Now().Add(time.Hour),
	})
	expectAuth(t, "at first", policy, key, authResult{plan: "free"})

	// One claim changes and one is removed. The third claim, the scope and the expiry stay.
	updated := update(t, store, "shop", apikeys.Patch{Claims: map[string]*string{"plan": new("pro"), "old": nil}})
	if want := map[string]string{"plan": "pro", "team": "x"}; !maps.Equal(updated.Claims, want) {
		t.Errorf("got the claims %v, want %v", updated.Claims, want)
	}
	if updated.Scope != "a" || updated.ExpiresAt.IsZero() {
		t.Errorf("got the scope %q and the expiry %v, want both unchanged", updated.Scope, updated.ExpiresAt)
	}
	expectAuth(t, "after an upgrade", policy, key, authResult{plan: "pro"})

	clock.Advance(time.Hour)
	// The update has kept the expiry. Rotating is no way around it.
	expectAuth(t, "after its expiry", policy, key, authResult{err: ErrOutdated})
	if _, err := store.Rotate("shop"); !errors.Is(err, apikeys.ErrExpired) {
		t.Errorf("the rotation of an expired key returns %v", err)
	}

	// The zero time removes the expiry, which revives the key.
	update(t, store, "shop", apikeys.Patch{ExpiresAt: &time.Time{}})
	expectAuth(t, "without an expiry", policy, key, authResult{plan: "pro"})

	// An update with two invalid fields reports both: a scope with a line break, and an expiry that is not in the
	// future.
	_, _, _, err := store.Update("shop", apikeys.Patch{Scope: new("a\nb"), ExpiresAt: new(clock.Now())})
	if !strings.Contains(fmt.Sprint(err), "scope: ") || !strings.Contains(err.Error(), "expires_at: ") {
		t.Errorf("got %v, want errors about scope and expires_at", err)
	}
}

func TestRotatedSecretsOverlap(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	policy := policyWithStore(t, clock, store)

	first := addKey(t, store, apikeys.Info{Name: "shop", Claims: map[string]string{"plan": "pro"}})
	// The first rotation ends the first secret in an hour, and the second one ends all earlier secrets in two.
	second := rotate(t, store, "shop", clock.Now().Add(time.Hour))
	third := rotate(t, store, "shop", clock.Now().Add(2*time.Hour))
	expectAuth(t, "the first secret at once", policy, first, authResult{plan: "pro"})

	clock.Advance(time.Hour)
	// The second rotation has not prolonged the first secret.
	expectAuth(t, "the first secret after an hour", policy, first, authResult{err: ErrOutdated})
	expectAuth(t, "the second secret", policy, second, authResult{plan: "pro"})
	if principal, _ := policy.Authenticate(third); principal.User != "key:shop" {
		t.Errorf("the new secret is the user %q", principal.User)
	}

	// The deletion ends all secrets, also the one that is still in its overlap.
	_, _, _ = store.Delete("shop")
	expectAuth(t, "the second secret of a deleted key", policy, second, authResult{err: ErrOutdated})
	expectAuth(t, "the third secret of a deleted key", policy, third, authResult{err: ErrOutdated})
}

// A partitioned node updates keys after the other nodes have deleted or rotated them.
func TestLaterChangesDoNotRestoreAccess(t *testing.T) {
	t.Parallel()
	clock := newClock()
	network := replicatedtest.Cluster{}
	nodeA := apikeys.New(network.Add(clock.Now), nil)
	nodeB := apikeys.New(network.Add(clock.Now), nil)

	deleted := addKey(t, nodeA, apikeys.Info{Name: "deleted"})
	rotated := addKey(t, nodeA, apikeys.Info{Name: "rotated"})
	// The nodes have not synced yet, so each can create a key with the name "twice".
	twiceA := addKey(t, nodeA, apikeys.Info{Name: "twice"})
	twiceB := addKey(t, nodeB, apikeys.Info{Name: "twice"})
	network.Sync()

	// During the partition, node A ends all of these secrets.
	_, _, _ = nodeA.Delete("deleted")
	_, _, _ = nodeA.Delete("twice")
	current := rotate(t, nodeA, "rotated", clock.Now())

	// A minute later, node B still believes in them.
	clock.Advance(time.Minute)
	update(t, nodeB, "deleted", apikeys.Patch{Scope: new("a")})
	update(t, nodeB, "rotated", apikeys.Patch{Claims: map[string]*string{"plan": new("pro")}})
	late := rotate(t, nodeB, "deleted", clock.Now().Add(time.Hour))
	network.Sync()

	// On both nodes, only the new secret of "rotated" works. It has the plan from the update on B.
	for _, store := range []*apikeys.Store{nodeA, nodeB} {
		policy := policyWithStore(t, clock, store)
		expectAuth(t, "the deleted key", policy, deleted, authResult{err: ErrOutdated})
		expectAuth(t, "its late secret", policy, late, authResult{err: ErrOutdated})
		expectAuth(t, "the secret before the rotation", policy, rotated, authResult{err: ErrOutdated})
		expectAuth(t, "the key twice from A", policy, twiceA, authResult{err: ErrOutdated})
		expectAuth(t, "the key twice from B", policy, twiceB, authResult{err: ErrOutdated})
		expectAuth(t, "the current secret", policy, current, authResult{plan: "pro"})
	}
}

// A node that has not loaded the stored keys and the revocations cannot tell whether a key exists or a token is
// revoked, and must say so. If it fails open, it accepts valid tokens all the same.
func TestNotLoadedIsNotEmpty(t *testing.T) {
	t.Parallel()
	clock := newClock()
	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read, so nothing is ever loaded
	group := replicated.NewGroup(replicated.Options{Now: clock.Now, Store: inRedis})
	options := Options{
		Now:         clock.Now,
		Keys:        newTestKeyring(t, nil),
		APIKeys:     []APIKey{{Name: "file", Hash: hashOf("the-key")}},
		StoredKeys:  apikeys.New(group, nil),
		Revocations: revocation.New(group),
	}
	token, _ := SignToken(Issuers{testConfig()}, "alice", time.Hour, clock.Now(), nil)
	generated, _ := NewAPIKey("a") // has the format of the gateway's keys, but is in no list

	for failsOpen, wantForToken := range map[bool]error{false: ErrNotLoaded, true: nil} {
		t.Run(fmt.Sprint("fails open ", failsOpen), func(t *testing.T) {
			options.FailsOpen = failsOpen
			verifier := mustNewVerifier(t, Issuers{testConfig()}, options)
			policy := Policy{Verifier: verifier}

			valid := bearer(token)
			forged := Credentials{Authorization: []byte("Bearer " + token + "x")}
			expectAuth(t, "a valid token", policy, valid, authResult{err: wantForToken})
			expectAuth(t, "a forged token", policy, forged, authResult{err: ErrInvalid})
			expectAuth(t, "a key of the file", policy, Credentials{APIKey: []byte("the-key")}, authResult{err: nil})
			expectAuth(t, "another key", policy, Credentials{APIKey: []byte(generated)}, authResult{err: ErrNotLoaded})

			// A key that may be one of the gateway's must not reach upstreams, but their own keys must.
			if !verifier.IsAPIKey([]byte(generated)) {
				t.Error("a key in the gateway's format would be passed to upstreams")
			}
			if verifier.IsAPIKey([]byte("sk-of-the-upstream")) {
				t.Error("the key of an upstream would be removed")
			}
		})
	}
}

// Until a node knows which users are blocked, it accepts only the keys of its configuration file.
func TestCredentialsWaitForTheBlocks(t *testing.T) {
	t.Parallel()
	clock := newClock()
	areLoaded := false
	verifier := mustNewVerifier(t, Issuers{testConfig()}, Options{
		Now:             clock.Now,
		Keys:            newTestKeyring(t, nil),
		APIKeys:         []APIKey{{Name: "file", Hash: hashOf("the-key")}},
		AreBlocksLoaded: func() bool { return areLoaded },
	})
	policy := Policy{Verifier: verifier}
	token, _ := SignToken(Issuers{testConfig()}, "alice", time.Hour, clock.Now(), nil)
	valid := bearer(token)
	generated, _ := NewAPIKey("a") // not in the file, so it may be a stored key

	expectAuth(t, "a token", policy, valid, authResult{err: ErrNotLoaded})
	expectAuth(t, "a key of the file", policy, Credentials{APIKey: []byte("the-key")}, authResult{})
	expectAuth(t, "another key", policy, Credentials{APIKey: []byte(generated)}, authResult{err: ErrNotLoaded})

	areLoaded = true
	expectAuth(t, "a token afterwards", policy, valid, authResult{})
}

// A dry run for "key:shop" makes up such a key if there is none. While the keys are not loaded, the real one may exist
// with other claims, so it must fail instead.
func TestDryRunDoesNotGuessTheClaimsOfAKeyThatIsNotLoaded(t *testing.T) {
	t.Parallel()
	clock := newClock()
	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read, so nothing is ever loaded
	group := replicated.NewGroup(replicated.Options{Now: clock.Now, Store: inRedis})

	dryRun := &DryRun{Claims: map[string]string{"sub": "key:shop"}}
	policy := dryRun.Policy(policyWithStore(t, clock, apikeys.New(group, nil)))

	_, err := policy.Authenticate(Credentials{Authorization: []byte(dryRun.Authorization())})
	if !errors.Is(err, ErrNotLoaded) {
		t.Errorf("got %v, want %v", err, ErrNotLoaded)
	}
}

// An operator can delete a leaked key by its name on a node that has not loaded the keys, and so does not know it.
func TestDeletionBeforeTheKeysAreLoaded(t *testing.T) {
	t.Parallel()
	clock := newClock()
	network := replicatedtest.Cluster{}
	group := network.Add(clock.Now)
	loaded := apikeys.New(group, nil)
	policy := policyWithStore(t, clock, loaded)
	leaked := addKey(t, loaded, apikeys.Info{Name: "shop", CreatedAt: clock.Now()})
	rotated := rotate(t, loaded, "shop", clock.Now().Add(time.Hour)) // both secrets are valid
	other := addKey(t, loaded, apikeys.Info{Name: "other", CreatedAt: clock.Now()})
	expectAuth(t, "at first", policy, leaked, authResult{err: nil})

	// The cold node's clock is a minute ahead, and its messages reach the loaded node.
	inRedis := replicated.NewStore(redisclient.Hashes{}, nil) // it is never read, so nothing is ever loaded
	cold := replicated.NewGroup(replicated.Options{
		Now:     func() time.Time { return clock.Now().Add(time.Minute) },
		Store:   inRedis,
		Members: func() []string { return []string{"0"} }, // the name of the loaded node
		Send:    func(_ []string, message []byte) { _ = group.Merge(message) },
	})
	_, changes, err := apikeys.New(cold, nil).Delete("shop")
	if err != nil {
		t.Fatal(err)
	}
	cold.Publish(changes...)

	// The deletion holds on the loaded node and on one that joins later, and spares a key created after it.
	// The deletion's time is still ahead of this clock, so Add dates the new key after it.
	again := addKey(t, loaded, apikeys.Info{Name: "shop", CreatedAt: clock.Now()})
	joinedLater := apikeys.New(network.Add(clock.Now), nil)
	network.Sync()
	for _, policy := range []Policy{policy, policyWithStore(t, clock, joinedLater)} {
		expectAuth(t, "the deleted key", policy, leaked, authResult{err: ErrOutdated})
		expectAuth(t, "its second secret", policy, rotated, authResult{err: ErrOutdated})
		expectAuth(t, "another key", policy, other, authResult{err: nil})
		expectAuth(t, "a new key with the name, from a clock that is behind", policy, again, authResult{err: nil})
	}
}
