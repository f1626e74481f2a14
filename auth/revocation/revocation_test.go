package revocation

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/replicated/replicatedtest"
)

// clock is a clock that tests set.
type clock struct{ time time.Time }

func newClock() *clock { return &clock{time: time.Unix(1_700_000_000, 0)} }

func (c *clock) now() time.Time { return c.time }

func newTestList(at *clock) *List { return New(new(replicatedtest.Network).Add(at.now)) }

func TestRevokeChecksInput(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(r Revocation, want string) {
		t.Helper()
		if _, _, err := newTestList(at).Revoke(r); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	f(Revocation{}, "jti: must be given unless user is")
	f(Revocation{TokenID: "a", User: "b"}, "jti: must be given unless user is")
	f(Revocation{TokenID: strings.Repeat("a", maxNameLength+1)}, "jti, user: must have at most 512 bytes, got 513")
	f(Revocation{TokenID: "a", Until: at.time}, "exp: must be in the future, got 2023-")
	f(Revocation{TokenID: "a", Until: at.time.Add(2 * maxTime)}, "exp: must be at most a year from now, got 2025-")
	f(Revocation{TokenID: "a", Until: at.time.Add(maxTime + time.Second)}, "exp: must be at most a year from now, got 2024-")

	longest, revocations := Revocation{TokenID: "a", Until: at.time.Add(maxTime)}, newTestList(at)
	if _, _, err := revocations.Revoke(longest); err != nil || len(revocations.All()) != 1 {
		t.Errorf("a revocation for a year: got %v and %v", err, revocations.All())
	}
}

// Client certificates are usually valid for longer than tokens.
func TestRevocationOfCertificateLasts(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(user string, days int) {
		t.Helper()
		got, _, err := newTestList(at).Revoke(Revocation{User: user})
		if want := at.time.Add(time.Duration(days)*24*time.Hour + margin); err != nil || !got.Until.Equal(want) {
			t.Errorf("%s: got %v, %v, want %v", user, got.Until, err, want)
		}
	}
	f("alice", 30)
	f("cert:billing", 366)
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
	revoke(t, l, Revocation{TokenID: "a", Until: at.time.Add(time.Hour)})
	revoke(t, l, Revocation{TokenID: "a", Until: at.time.Add(time.Minute)}) // does not shorten it
	at.time = at.time.Add(time.Hour + margin/2)                             // tokens are accepted a little longer than their exp
	if !l.IsRevoked("bob", "a", time.Time{}) || l.IsRevoked("bob", "", time.Time{}) {
		t.Error("just after its exp, only the token a must be revoked")
	}
	at.time = at.time.Add(margin)
	if l.IsRevoked("bob", "a", time.Time{}) || len(l.All()) > 0 {
		t.Errorf("after the token has expired, there are the revocations %v", l.All())
	}
}

// The last decision counts on all nodes, also within one second, and however much their clocks differ.
func TestRevocationsCanBeDeleted(t *testing.T) {
	t.Parallel()
	for _, name := range []Revocation{{User: "bob"}, {TokenID: "a"}} {
		for _, ahead := range []time.Duration{-15 * time.Minute, 0, 15 * time.Minute} {
			at, other, network := newClock(), newClock(), replicatedtest.Network{}
			other.time = at.time.Add(ahead)
			nodes := []*List{New(network.Add(at.now)), New(network.Add(other.now))}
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
						t.Errorf("%s, clock %s ahead: after step %d, node %d says %t", name.Subject(), ahead, step, i, got)
					}
				}
			}
		}
	}
	if _, _, err := newTestList(newClock()).Delete(Revocation{User: "bob"}); !errors.Is(err, ErrNotRevoked) {
		t.Errorf("nothing was revoked: got %v, want ErrNotRevoked", err)
	}
}

func TestANodeThatLacksARevocationDoesNotShortenIt(t *testing.T) {
	t.Parallel()
	at, network := newClock(), replicatedtest.Network{}
	first, second := New(network.Add(at.now)), New(network.Add(at.now))
	revoke(t, first, Revocation{User: "bob", Until: at.time.Add(100 * time.Hour)})
	at.time = at.time.Add(time.Hour)
	revoke(t, second, Revocation{User: "bob", Until: at.time.Add(time.Minute)})
	network.Sync()
	if all := second.All(); len(all) != 1 || !all[0].Before.Equal(at.time) || all[0].Until.Before(at.time.Add(99*time.Hour)) {
		t.Errorf("got %v, want the later times of both", all)
	}
	if _, _, _ = second.Delete(Revocation{User: "bob"}); len(second.All()) > 0 {
		t.Errorf("after the deletion, there is still %v", second.All())
	}
}
