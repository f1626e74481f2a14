package revocation

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_700_000_000, 0)) }

func newTestList(clock *testutil.Clock) *List { return New(new(replicatedtest.Cluster).Add(clock.Now)) }

func TestRevokeChecksInput(t *testing.T) {
	t.Parallel()
	clock := newClock()
	f := func(r Revocation, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if _, _, err := newTestList(clock).Revoke(r); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}

	f(Revocation{}, "jti: exactly one of jti and user must be set")
	f(Revocation{TokenID: "a", User: "b"}, "jti: exactly one of jti and user must be set")
	f(Revocation{TokenID: strings.Repeat("a", maxNameLength+1)}, "jti, user: must have at most 512 bytes, got 513")

	// The clock shows November 2023, and maxTime is 366 days.
	f(Revocation{TokenID: "a", Until: clock.Now()}, "exp: must be in the future, got 2023-")
	f(Revocation{TokenID: "a", Until: clock.Now().Add(2 * maxTime)}, "exp: must be at most a year from now, got 2025-")
	f(Revocation{TokenID: "a", Until: clock.Now().Add(maxTime + time.Second)},
		"exp: must be at most a year from now, got 2024-")

	// Exactly maxTime is still allowed.
	longest := Revocation{TokenID: "a", Until: clock.Now().Add(maxTime)}
	revocations := newTestList(clock)
	if _, _, err := revocations.Revoke(longest); err != nil || len(revocations.All()) != 1 {
		t.Errorf("a revocation for a year: got %v and %v", err, revocations.All())
	}
}

// Client certificates are usually valid for longer than tokens. Without an expiry, a revocation lasts defaultTime (30
// days), or maxTime (366 days) for a certificate. Each revocation gets a margin of 10 minutes on top.
func TestRevocationOfCertificateLastsLongerByDefault(t *testing.T) {
	t.Parallel()
	clock := newClock()

	type testCase struct {
		user     string
		wantDays int
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.user), func(t *testing.T) {
			t.Helper()
			got, _, err := newTestList(clock).Revoke(Revocation{User: test.user})
			want := clock.Now().Add(time.Duration(test.wantDays)*24*time.Hour + margin)
			if err != nil || !got.Until.Equal(want) {
				t.Errorf("%s: got %v, %v, want %v", test.user, got.Until, err, want)
			}
		})
	}

	f(testCase{user: "alice", wantDays: 30})
	f(testCase{user: "cert:billing", wantDays: 366})
}

// revoke adds a revocation that must be valid.
func revoke(t *testing.T, list *List, revocation Revocation) {
	t.Helper()
	if _, _, err := list.Revoke(revocation); err != nil {
		t.Fatal(err)
	}
}

// Leeway and clock skew let a token pass shortly after its exp. So a revocation lasts longer by margin, which is 10
// minutes.
func TestRevocationLastsUntilItsTokenHasExpired(t *testing.T) {
	t.Parallel()
	clock := newClock()
	list := newTestList(clock)
	revoke(t, list, Revocation{TokenID: "a", Until: clock.Now().Add(time.Hour)})
	revoke(t, list, Revocation{TokenID: "a", Until: clock.Now().Add(time.Minute)}) // does not shorten it

	clock.Advance(time.Hour + margin/2) // after the exp, within the margin
	// The arguments are a token's user, ID and iat. Only the ID matters for this revocation.
	if !list.IsRevoked("bob", "a", time.Time{}) {
		t.Error("just after its exp, the token is no longer revoked")
	}
	if list.IsRevoked("bob", "", time.Time{}) {
		t.Error("a token without an ID is revoked too")
	}

	clock.Advance(margin) // beyond the margin
	if list.IsRevoked("bob", "a", time.Time{}) || len(list.All()) > 0 {
		t.Errorf("after the token has expired, there are the revocations %v", list.All())
	}
}

// The last write wins on all nodes, even within one second and regardless of clock skew.
func TestRevocationsCanBeDeleted(t *testing.T) {
	t.Parallel()
	for _, revocation := range []Revocation{{User: "bob"}, {TokenID: "a"}} {
		for _, skew := range []time.Duration{-15 * time.Minute, 0, 15 * time.Minute} {
			t.Run(testutil.CaseName(revocation.Subject(), skew), func(t *testing.T) {
				skewed := newClock()
				skewed.Advance(skew)
				network := replicatedtest.Cluster{}
				nodes := []*List{New(network.Add(newClock().Now)), New(network.Add(skewed.Now))}

				// The nodes take turns: the first revokes, and the second deletes the revocation.
				// Both revocations cover the token that is checked: bob's, with the ID "a" and no iat.
				for step, wantRevoked := range []bool{true, false, true, false, true} {
					write := nodes[1].Delete
					if wantRevoked {
						write = nodes[0].Revoke
					}
					if _, _, err := write(revocation); err != nil {
						t.Fatal(err)
					}
					network.Sync()

					for i, node := range nodes {
						if got := node.IsRevoked("bob", "a", time.Time{}); got != wantRevoked {
							t.Errorf("after step %d, node %d: got revoked %t, want %t", step, i, got, wantRevoked)
						}
					}
				}
			})
		}
	}
}

func TestDeletingAMissingRevocationFails(t *testing.T) {
	t.Parallel()
	empty := newTestList(newClock())

	if _, _, err := empty.Delete(Revocation{User: "bob"}); !errors.Is(err, ErrNotRevoked) {
		t.Errorf("got %v, want ErrNotRevoked", err)
	}
}

func TestANodeThatLacksARevocationDoesNotShortenIt(t *testing.T) {
	t.Parallel()
	clock := newClock()
	network := replicatedtest.Cluster{}
	first := New(network.Add(clock.Now))
	second := New(network.Add(clock.Now))

	// The nodes sync only after both have revoked bob: the first for long, and the second later for a minute.
	revoke(t, first, Revocation{User: "bob", Until: clock.Now().Add(100 * time.Hour)})
	clock.Advance(time.Hour)
	revoke(t, second, Revocation{User: "bob", Until: clock.Now().Add(time.Minute)})
	network.Sync()

	all := second.All()
	if len(all) != 1 {
		t.Fatalf("got %v, want one merged revocation", all)
	}
	if !all[0].Before.Equal(clock.Now()) {
		t.Errorf("it covers tokens issued before %v, want the time of the second revocation", all[0].Before)
	}
	if want := clock.Now().Add(99 * time.Hour); all[0].Until.Before(want) { // one of the 100 hours has passed
		t.Errorf("it lasts until %v, want at least %v", all[0].Until, want)
	}

	// One deletion removes what both nodes have written.
	_, _, _ = second.Delete(Revocation{User: "bob"})
	if len(second.All()) > 0 {
		t.Errorf("after the deletion, there is still %v", second.All())
	}
}
