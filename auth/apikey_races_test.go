package auth

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// partition is two nodes that both have the key "shop", and exchange nothing more until heal is called.
type partition struct {
	at      *testutil.Clock
	network replicatedtest.Cluster
	a, b    *apikeys.Store
	first   Credentials
}

// newPartition returns a partition in which the clock of a is ahead by skew.
func newPartition(t *testing.T, skew time.Duration) *partition {
	t.Helper()
	p := &partition{at: newClock()}
	p.a = apikeys.New(p.network.Add(func() time.Time { return p.at.Now().Add(skew) }), nil)
	p.b = apikeys.New(p.network.Add(p.at.Now), nil)
	claims := map[string]string{"plan": "pro", "team": "a"}
	p.first = addKey(t, p.a, apikeys.Info{Name: "shop", Scope: "read write", Claims: claims})
	p.network.Sync()
	return p
}

// heal returns both nodes, and a new one that gets the entries in another order.
func (p *partition) heal() []*apikeys.Store {
	joined := apikeys.New(p.network.Add(p.at.Now), nil)
	p.network.Sync()
	return []*apikeys.Store{p.a, p.b, joined}
}

func TestConcurrentUpdates(t *testing.T) {
	t.Parallel()
	claim := func(name string, value *string) apikeys.Patch {
		return apikeys.Patch{Claims: map[string]*string{name: value}}
	}
	read := apikeys.Patch{Scope: new("read")}
	team := claim("team", new("b"))
	expire := apikeys.Patch{ExpiresAt: new(newClock().Now().Add(time.Hour))}
	never := apikeys.Patch{ExpiresAt: &time.Time{}}
	noClaims := apikeys.Patch{RemovesClaims: true}

	for name, c := range map[string]struct {
		earlier, later apikeys.Patch
		want           string // scope, claims, and whether the key expires
	}{
		"scope and claim":  {earlier: read, later: team, want: "read map[plan:pro team:b] false"},
		"scope and expiry": {earlier: read, later: expire, want: "read map[plan:pro team:a] true"},
		"expiry and claim": {earlier: expire, later: team, want: "read write map[plan:pro team:b] true"},
		"two claims": {
			earlier: claim("plan", new("")),
			later:   team,
			want:    "read write map[plan: team:b] false",
		},
		"removed claim":       {earlier: claim("plan", nil), later: team, want: "read write map[team:b] false"},
		"no claims, then one": {earlier: noClaims, later: team, want: "read write map[team:b] false"},
		"new claim, then none": {
			earlier: claim("role", new("root")),
			later:   noClaims,
			want:    "read write map[] false",
		},
		"one field twice": {
			earlier: read,
			later:   apikeys.Patch{Scope: new("")},
			want:    " map[plan:pro team:a] false",
		},
		"expiry is also removed": {earlier: expire, later: never, want: "read write map[plan:pro team:a] false"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPartition(t, 0)
			p.at.Advance(time.Second)
			update(t, p.a, "shop", c.earlier)
			p.at.Advance(time.Second)
			update(t, p.b, "shop", c.later)

			for i, store := range p.heal() {
				keys, _ := store.List(t.Context(), "", "", 1)
				got := fmt.Sprintf("%s %v %v", keys[0].Scope, keys[0].Claims, !keys[0].ExpiresAt.IsZero())
				if got != c.want {
					t.Errorf("node %d has %q, want %q", i, got, c.want)
				}
			}
		})
	}
}

func TestUpdateReplacesWhatItHasSeenFromAClockThatIsAhead(t *testing.T) {
	t.Parallel()
	p := newPartition(t, time.Minute)
	update(t, p.a, "shop", apikeys.Patch{Claims: map[string]*string{"role": new("root")}})
	p.network.Sync()
	if is := update(t, p.b, "shop", apikeys.Patch{RemovesClaims: true}); len(is.Claims) > 0 {
		t.Errorf("the claims %v remain", is.Claims)
	}
}

func TestConcurrentRotations(t *testing.T) {
	t.Parallel()
	p := newPartition(t, 0)
	second := rotate(t, p.a, "shop", p.at.Now())
	p.at.Advance(time.Second)
	third := rotate(t, p.b, "shop", p.at.Now().Add(time.Hour))

	stores := p.heal()
	for _, store := range stores {
		policy := policyWithStore(t, p.at, store)
		expectKey(t, "the leaked secret", policy, p.first, keyResult{err: ErrOutdated})
		expectKey(t, "the second secret during the overlap", policy, second, keyResult{plan: "pro"})
	}

	p.at.Advance(time.Hour)
	for _, store := range stores {
		policy := policyWithStore(t, p.at, store)
		expectKey(t, "the second secret after the overlap", policy, second, keyResult{err: ErrOutdated})
		expectKey(t, "the third secret", policy, third, keyResult{plan: "pro"})
	}
}

func TestSimultaneousRotationsLeaveOneSecret(t *testing.T) {
	t.Parallel()
	p := newPartition(t, 0)
	fromA := rotate(t, p.a, "shop", p.at.Now())
	fromB := rotate(t, p.b, "shop", p.at.Now())
	for i, store := range p.heal() {
		policy := policyWithStore(t, p.at, store)
		_, errA := policy.Authenticate(fromA)
		if _, errB := policy.Authenticate(fromB); (errA == nil) == (errB == nil) {
			t.Errorf("node %d: got %v and %v, want one valid secret", i, errA, errB)
		}
	}
}

func TestRotationOnAClockThatIsAhead(t *testing.T) {
	t.Parallel()
	p := newPartition(t, time.Minute)
	second := rotate(t, p.a, "shop", p.at.Now().Add(time.Minute)) // no overlap, by the clock of a
	p.network.Sync()

	policy := policyWithStore(t, p.at, p.b)
	expectKey(t, "the first secret", policy, p.first, keyResult{err: ErrOutdated})

	third := rotate(t, p.b, "shop", p.at.Now())
	expectKey(t, "the second secret", policy, second, keyResult{err: ErrOutdated})
	expectKey(t, "the third secret", policy, third, keyResult{plan: "pro"})
}

func TestRotationEndsBothKeysWithOneName(t *testing.T) {
	t.Parallel()
	p := newPartition(t, 0)
	fromA := addKey(t, p.a, apikeys.Info{Name: "twice"})
	fromB := addKey(t, p.b, apikeys.Info{Name: "twice"})
	p.network.Sync()

	current := rotate(t, p.a, "twice", p.at.Now())
	for _, store := range p.heal() {
		policy := policyWithStore(t, p.at, store)
		expectKey(t, "the key from a", policy, fromA, keyResult{err: ErrOutdated})
		expectKey(t, "the key from b", policy, fromB, keyResult{err: ErrOutdated})
		expectKey(t, "the new secret", policy, current, keyResult{err: nil})
	}
}

func TestChangesOutlastTheEntriesThatExpire(t *testing.T) {
	t.Parallel()
	p := newPartition(t, 0)
	soon := p.at.Now().Add(time.Hour)
	update(t, p.a, "shop", apikeys.Patch{Claims: map[string]*string{"plan": new("free")}, ExpiresAt: &soon})
	update(t, p.a, "shop", apikeys.Patch{ExpiresAt: &time.Time{}})
	second := rotate(t, p.a, "shop", p.at.Now())
	third := rotate(t, p.a, "shop", p.at.Now())

	p.at.Advance(399 * 24 * time.Hour)
	expectKey(t, "the second secret", policyWithStore(t, p.at, p.heal()[2]), second, keyResult{err: ErrOutdated})

	p.at.Advance(2 * 24 * time.Hour)
	policy := policyWithStore(t, p.at, p.heal()[2])
	expectKey(t, "the first secret", policy, p.first, keyResult{err: ErrOutdated})
	expectKey(t, "the second secret, which is forgotten", policy, second, keyResult{err: errUnknownKey})
	expectKey(t, "the third secret", policy, third, keyResult{plan: "free"})
}
