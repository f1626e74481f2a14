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

func newTestList(at *testutil.Clock) *List { return New(new(replicatedtest.Cluster).Add(at.Now)) }

func TestRevokeChecksInput(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(r Revocation, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if _, _, err := newTestList(at).Revoke(r); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
	f(Revocation{}, "jti: exactly one of jti and user must be set")
	f(Revocation{TokenID: "a", User: "b"}, "jti: exactly one of jti and user must be set")
	f(Revocation{TokenID: strings.Repeat("a", maxNameLength+1)}, "jti, user: must have at most 512 bytes, got 513")
	f(Revocation{TokenID: "a", Until: at.Now()}, "exp: must be in the future, got 2023-")
	f(Revocation{TokenID: "a", Until: at.Now().Add(2 * maxTime)}, "exp: must be at most a year from now, got 2025-")
	f(Revocation{TokenID: "a", Until: at.Now().Add(maxTime + time.Second)},
		"exp: must be at most a year from now, got 2024-")

	longest := Revocation{TokenID: "a", Until: at.Now().Add(maxTime)}
	revocations := newTestList(at)
	if _, _, err := revocations.Revoke(longest); err != nil || len(revocations.All()) != 1 {
		t.Errorf("a revocation for a year: got %v and %v", err, revocations.All())
	}
}

// Client certificates are usually valid for longer than tokens.
func TestRevocationOfCertificateLasts(t *testing.T) {
	t.Parallel()
	at := newClock()

	type testCase struct {
		user     string
		wantDays int
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.user), func(t *testing.T) {
			t.Helper()
			got, _, err := newTestList(at).Revoke(Revocation{User: tc.user})
			want := at.Now().Add(time.Duration(tc.wantDays)*24*time.Hour + margin)
			if err != nil || !got.Until.Equal(want) {
				t.Errorf("%s: got %v, %v, want %v", tc.user, got.Until, err, want)
			}
		})
	}

	f(testCase{user: "alice", wantDays: 30})
	f(testCase{user: "cert:billing", wantDays: 366})
}

func revoke(t *testing.T, l *List, v Revocation) {
	t.Helper()
	if _, _, err := l.Revoke(v); err != nil {
		t.Fatal(err)
	}
}

func TestRevocationLastsUntilItsTokenHasExpired(t *testing.T) {
	t.Parallel()
	at := newClock()
	l := newTestList(at)
	revoke(t, l, Revocation{TokenID: "a", Until: at.Now().Add(time.Hour)})
	revoke(t, l, Revocation{TokenID: "a", Until: at.Now().Add(time.Minute)}) // does not shorten it

	at.Advance(time.Hour + margin/2) // tokens are accepted a little longer than their exp
	if !l.IsRevoked("bob", "a", time.Time{}) || l.IsRevoked("bob", "", time.Time{}) {
		t.Error("just after its exp, only the token a must be revoked")
	}

	at.Advance(margin)
	if l.IsRevoked("bob", "a", time.Time{}) || len(l.All()) > 0 {
		t.Errorf("after the token has expired, there are the revocations %v", l.All())
	}
}

// The last write wins on all nodes, even within one second and regardless of clock skew.
func TestRevocationsCanBeDeleted(t *testing.T) {
	t.Parallel()
	for _, name := range []Revocation{{User: "bob"}, {TokenID: "a"}} {
		for _, ahead := range []time.Duration{-15 * time.Minute, 0, 15 * time.Minute} {
			t.Run(testutil.CaseName(name.Subject(), ahead), func(t *testing.T) {
				at := newClock()
				other := newClock()
				network := replicatedtest.Cluster{}
				other.Set(at.Now().Add(ahead))
				nodes := []*List{New(network.Add(at.Now)), New(network.Add(other.Now))}

				for step := range 5 {
					decide := nodes[0].Revoke
					if step%2 == 1 {
						decide = nodes[1].Delete
					}
					if _, _, err := decide(name); err != nil {
						t.Fatal(err)
					}

					network.Sync()
					for i, l := range nodes {
						if got := l.IsRevoked("bob", "a", time.Time{}); got != (step%2 == 0) {
							t.Errorf("%s, clock %s ahead: after step %d, node %d says %t",
								name.Subject(), ahead, step, i, got)
						}
					}
				}
			})
		}
	}

	if _, _, err := newTestList(newClock()).Delete(Revocation{User: "bob"}); !errors.Is(err, ErrNotRevoked) {
		t.Errorf("nothing was revoked: got %v, want ErrNotRevoked", err)
	}
}

func TestANodeThatLacksARevocationDoesNotShortenIt(t *testing.T) {
	t.Parallel()
	at := newClock()
	network := replicatedtest.Cluster{}
	first := New(network.Add(at.Now))
	second := New(network.Add(at.Now))

	revoke(t, first, Revocation{User: "bob", Until: at.Now().Add(100 * time.Hour)})
	at.Advance(time.Hour)
	revoke(t, second, Revocation{User: "bob", Until: at.Now().Add(time.Minute)})
	network.Sync()

	all := second.All()
	if len(all) != 1 || !all[0].Before.Equal(at.Now()) || all[0].Until.Before(at.Now().Add(99*time.Hour)) {
		t.Errorf("got %v, want the later times of both", all)
	}

	_, _, _ = second.Delete(Revocation{User: "bob"})
	if len(second.All()) > 0 {
		t.Errorf("after the deletion, there is still %v", second.All())
	}
}
