package auth

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// partition is two nodes that both have the key "shop", with the scope "read write" and the claims plan=pro and team=a.
// They exchange nothing more until the test calls network.Sync or heal.
type partition struct {
	clock   *testutil.Clock
	network replicatedtest.Cluster
	a, b    *apikeys.Store
	first   Credentials // the first secret of "shop"
}

// newPartition returns a partition whose nodes have the same time.
func newPartition(t *testing.T) *partition {
	t.Helper()
	return newSkewedPartition(t, 0)
}

// newSkewedPartition returns a partition in which the clock of a is ahead by skew.
func newSkewedPartition(t *testing.T, skew time.Duration) *partition {
	t.Helper()
	nodes := &partition{clock: newClock()}
	nodes.a = apikeys.New(nodes.network.Add(func() time.Time { return nodes.clock.Now().Add(skew) }), nil)
	nodes.b = apikeys.New(nodes.network.Add(nodes.clock.Now), nil)
	claims := map[string]string{"plan": "pro", "team": "a"}
	nodes.first = addKey(t, nodes.a, apikeys.Info{Name: "shop", Scope: "read write", Claims: claims})
	nodes.network.Sync()
	return nodes
}

// heal syncs the nodes. It returns a, b, and a newly joined node that gets the entries in another order. It can be
// called again, and adds another node each time.
func (p *partition) heal() []*apikeys.Store {
	joined := apikeys.New(p.network.Add(p.clock.Now), nil)
	p.network.Sync()
	return []*apikeys.Store{p.a, p.b, joined}
}

// Two partitioned nodes update one key. Afterwards all nodes have both updates, and the later one wins a conflict.
func TestConcurrentUpdatesAreMergedByField(t *testing.T) {
	t.Parallel()
	type claims = map[string]string
	type key struct {
		Scope   string
		Claims  claims
		Expires bool
	}
	scopeRead := apikeys.Patch{Scope: new("read")}
	teamB := apikeys.Patch{Claims: map[string]*string{"team": new("b")}}
	setExpiry := apikeys.Patch{ExpiresAt: new(newClock().Now().Add(time.Hour))}
	removeClaims := apikeys.Patch{RemovesClaims: true}

	// The key starts with the scope "read write", the claims plan=pro and team=a, and no expiry.
	tests := []struct {
		name           string
		earlier, later apikeys.Patch
		want           key
	}{
		{
			name:    "scope and claim",
			earlier: scopeRead,
			later:   teamB,
			want:    key{Scope: "read", Claims: claims{"plan": "pro", "team": "b"}},
		},
		{
			name:    "scope and expiry",
			earlier: scopeRead,
			later:   setExpiry,
			want:    key{Scope: "read", Claims: claims{"plan": "pro", "team": "a"}, Expires: true},
		},
		{
			name:    "expiry and claim",
			earlier: setExpiry,
			later:   teamB,
			want:    key{Scope: "read write", Claims: claims{"plan": "pro", "team": "b"}, Expires: true},
		},
		{
			name:    "two claims",
			earlier: apikeys.Patch{Claims: map[string]*string{"plan": new("")}},
			later:   teamB,
			want:    key{Scope: "read write", Claims: claims{"plan": "", "team": "b"}},
		},
		{
			name:    "removed claim",
			earlier: apikeys.Patch{Claims: map[string]*string{"plan": nil}},
			later:   teamB,
			want:    key{Scope: "read write", Claims: claims{"team": "b"}},
		},
		{
			name:    "no claims, then one",
			earlier: removeClaims,
			later:   teamB,
			want:    key{Scope: "read write", Claims: claims{"team": "b"}},
		},
		{
			name:    "new claim, then none",
			earlier: apikeys.Patch{Claims: map[string]*string{"role": new("root")}},
			later:   removeClaims,
			want:    key{Scope: "read write"},
		},
		{
			name:    "one field twice",
			earlier: scopeRead,
			later:   apikeys.Patch{Scope: new("")},
			want:    key{Scope: "", Claims: claims{"plan": "pro", "team": "a"}},
		},
		{
			name:    "expiry, then none",
			earlier: setExpiry,
			later:   apikeys.Patch{ExpiresAt: &time.Time{}}, // the zero time removes the expiry
			want:    key{Scope: "read write", Claims: claims{"plan": "pro", "team": "a"}},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := newPartition(t)

			// The seconds between the updates decide which one is later.
			nodes.clock.Advance(time.Second)
			update(t, nodes.a, "shop", test.earlier)
			nodes.clock.Advance(time.Second)
			update(t, nodes.b, "shop", test.later)

			for i, store := range nodes.heal() {
				listed, _ := store.List(t.Context(), "", "", 1) // the first page, with the only key
				got := key{Scope: listed[0].Scope, Claims: listed[0].Claims, Expires: !listed[0].ExpiresAt.IsZero()}
				if diff := cmp.Diff(test.want, got, cmpopts.EquateEmpty()); diff != "" {
					t.Errorf("the key on node %d differs (-want +got):\n%s", i, diff)
				}
			}
		})
	}
}

// The update on b happens later, although its clock shows an earlier time than the update on a.
func TestUpdateReplacesWhatItHasSeenFromAClockThatIsAhead(t *testing.T) {
	t.Parallel()
	nodes := newSkewedPartition(t, time.Minute) // the clock of a is a minute ahead
	update(t, nodes.a, "shop", apikeys.Patch{Claims: map[string]*string{"role": new("root")}})
	nodes.network.Sync()

	updated := update(t, nodes.b, "shop", apikeys.Patch{RemovesClaims: true})

	if len(updated.Claims) > 0 {
		t.Errorf("the claims %v remain", updated.Claims)
	}
}

func TestConcurrentRotationDoesNotReviveALeakedSecret(t *testing.T) {
	t.Parallel()
	nodes := newPartition(t)

	// Node a ends the leaked first secret at once. Node b does not know that, and rotates with an overlap of an hour.
	second := rotate(t, nodes.a, "shop", nodes.clock.Now())
	nodes.clock.Advance(time.Second)
	third := rotate(t, nodes.b, "shop", nodes.clock.Now().Add(time.Hour))

	// The rotation on b is the later one, so its overlap applies to the second secret too.
	stores := nodes.heal()
	for _, store := range stores {
		policy := policyWithStore(t, nodes.clock, store)
		expectAuth(t, "the leaked secret", policy, nodes.first, authResult{err: ErrOutdated})
		expectAuth(t, "the second secret during the overlap", policy, second, authResult{plan: "pro"})
	}

	nodes.clock.Advance(time.Hour)
	for _, store := range stores {
		policy := policyWithStore(t, nodes.clock, store)
		expectAuth(t, "the second secret after the overlap", policy, second, authResult{err: ErrOutdated})
		expectAuth(t, "the third secret", policy, third, authResult{plan: "pro"})
	}
}

// Both nodes rotate at the same instant, and each ends all other secrets at once. Either may win, but the two rotations
// must not end each other's secrets.
func TestSimultaneousRotationsLeaveOneSecret(t *testing.T) {
	t.Parallel()
	nodes := newPartition(t)
	fromA := rotate(t, nodes.a, "shop", nodes.clock.Now())
	fromB := rotate(t, nodes.b, "shop", nodes.clock.Now())

	for i, store := range nodes.heal() {
		policy := policyWithStore(t, nodes.clock, store)
		_, errA := policy.Authenticate(fromA)
		_, errB := policy.Authenticate(fromB)
		if (errA == nil) == (errB == nil) {
			t.Errorf("node %d: got %v and %v, want one valid secret", i, errA, errB)
		}
	}
}

// A rotation without overlap ends the old secret at once, also on a node whose clock has not reached that time yet.
func TestRotationOnAClockThatIsAhead(t *testing.T) {
	t.Parallel()
	nodes := newSkewedPartition(t, time.Minute)                              // the clock of a is a minute ahead
	second := rotate(t, nodes.a, "shop", nodes.clock.Now().Add(time.Minute)) // no overlap, by the clock of a
	nodes.network.Sync()

	policy := policyWithStore(t, nodes.clock, nodes.b)
	expectAuth(t, "the first secret", policy, nodes.first, authResult{err: ErrOutdated})

	// The next rotation wins too, although the clock of b shows an earlier time.
	third := rotate(t, nodes.b, "shop", nodes.clock.Now())
	expectAuth(t, "the second secret", policy, second, authResult{err: ErrOutdated})
	expectAuth(t, "the third secret", policy, third, authResult{plan: "pro"})
}

// Two partitioned nodes can each create a key with the same name.
func TestRotationEndsBothKeysWithOneName(t *testing.T) {
	t.Parallel()
	nodes := newPartition(t)
	fromA := addKey(t, nodes.a, apikeys.Info{Name: "twice"})
	fromB := addKey(t, nodes.b, apikeys.Info{Name: "twice"})
	nodes.network.Sync()

	// One rotation without overlap ends the secrets of both.
	current := rotate(t, nodes.a, "twice", nodes.clock.Now())

	for _, store := range nodes.heal() {
		policy := policyWithStore(t, nodes.clock, store)
		expectAuth(t, "the key from a", policy, fromA, authResult{err: ErrOutdated})
		expectAuth(t, "the key from b", policy, fromB, authResult{err: ErrOutdated})
		expectAuth(t, "the new secret", policy, current, authResult{err: nil})
	}
}

// The entry of a secret that a rotation has replaced expires after tombstoneTime, which is 400 days. That must neither
// revive a secret nor undo an update. The first secret stays known, because its hash is the ID of the key.
func TestChangesOutlastTheEntriesThatExpire(t *testing.T) {
	t.Parallel()
	nodes := newPartition(t)
	newlyJoined := func() *apikeys.Store { return nodes.heal()[2] } // it gets only unexpired entries

	// The key moves to the plan "free", gets an expiry and loses it again. Then it is rotated twice, without overlap.
	soon := nodes.clock.Now().Add(time.Hour)
	update(t, nodes.a, "shop", apikeys.Patch{Claims: map[string]*string{"plan": new("free")}, ExpiresAt: &soon})
	update(t, nodes.a, "shop", apikeys.Patch{ExpiresAt: &time.Time{}})

	second := rotate(t, nodes.a, "shop", nodes.clock.Now())
	third := rotate(t, nodes.a, "shop", nodes.clock.Now())

	nodes.clock.Advance(399 * 24 * time.Hour)
	policy := policyWithStore(t, nodes.clock, newlyJoined())
	expectAuth(t, "the second secret after 399 days", policy, second, authResult{err: ErrOutdated})

	nodes.clock.Advance(2 * 24 * time.Hour) // 401 days in all
	policy = policyWithStore(t, nodes.clock, newlyJoined())
	expectAuth(t, "the first secret", policy, nodes.first, authResult{err: ErrOutdated})
	expectAuth(t, "the second secret, whose tombstone has expired", policy, second, authResult{err: errUnknownKey})
	expectAuth(t, "the third secret", policy, third, authResult{plan: "free"})
}
