package revocation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// memoryStore is a [sealed.Values] in memory.
type memoryStore struct {
	mu     sync.Mutex
	values map[string][]byte
}

func newMemoryStore() *memoryStore { return &memoryStore{values: map[string][]byte{}} }

func (s *memoryStore) Get(_ context.Context, name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.values[name], nil
}

func (s *memoryStore) Put(_ context.Context, name string, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[name] = value
	return nil
}

// clock is a clock that tests set.
type clock struct{ time time.Time }

func newClock() *clock { return &clock{time: time.Unix(1_700_000_000, 0)} }

func (c *clock) now() time.Time { return c.time }

const storedName = "revocations"

// testList is a list with its copy in a store.
type testList struct {
	*List
	*sealed.Mirror
}

func newTestList(at *clock, store sealed.Values) testList {
	list := New(at.now)
	return testList{list, sealed.NewMirror(storedName, list, store, zerolog.Nop())}
}

// An element that this version cannot read does not affect the others.
func TestInvalidRevocationCostsOneRevocation(t *testing.T) {
	t.Parallel()
	at := newClock()
	r := newTestList(at, nil)
	until := at.time.Add(time.Hour).UTC().Format(time.RFC3339)
	message := fmt.Sprintf(`[{"jti": "a", "before": %q, "until": %q}, {"jti": 5}, "b", {"jti": "c", "before": %q, "until": %q}]`,
		at.time.UTC().Format(time.RFC3339), until, at.time.UTC().Format(time.RFC3339), until)
	if err := r.Merge([]byte(message)); err != nil || len(r.All()) != 2 {
		t.Errorf("got %v, %v, want the revocations of a and c", r.All(), err)
	}
}

func TestRevokeChecksInput(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(r Revocation, want string) {
		t.Helper()
		if _, err := newTestList(at, nil).Revoke(r); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	f(Revocation{}, "jti: must be given unless user is")
	f(Revocation{TokenID: "a", User: "b"}, "jti: must be given unless user is")
	f(Revocation{TokenID: strings.Repeat("a", maxNameLength+1)}, "jti, user: must have at most 512 bytes, got 513")
	f(Revocation{TokenID: strings.Repeat("<", 100)}, "jti, user: must have at most 512 bytes, got 600")
	f(Revocation{TokenID: "a", Until: at.time}, "exp: must be in the future, got 2023-")
	f(Revocation{TokenID: "a", Until: at.time.Add(2 * maxTime)}, "exp: must be at most a year from now, got 2025-")
	f(Revocation{TokenID: "a", Until: at.time.Add(maxTime + time.Second)}, "exp: must be at most a year from now, got 2024-")

	longest, revocations := Revocation{TokenID: "a", Until: at.time.Add(maxTime)}, newTestList(at, nil)
	if _, err := revocations.Revoke(longest); err != nil || len(revocations.All()) != 1 {
		t.Errorf("a revocation for a year: got %v and %v", err, revocations.All())
	}
}

// Client certificates are usually valid for longer than tokens.
func TestRevocationOfCertificateLasts(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(user string, days int) {
		t.Helper()
		got, err := newTestList(at, nil).Revoke(Revocation{User: user})
		if want := at.time.Add(time.Duration(days)*24*time.Hour + margin); err != nil || !got.Until.Equal(want) {
			t.Errorf("%s: got %v, %v, want %v", user, got.Until, err, want)
		}
	}
	f("alice", 30)
	f("cert:billing", 366)
}

// Nodes tell each other, and the store keeps revocations until the tokens have expired.
func TestRevocationsAreSharedAndStored(t *testing.T) {
	t.Parallel()
	at, store := newClock(), newMemoryStore()
	first, second := newTestList(at, store), newTestList(at, nil)
	first.SetBroadcast(func(message []byte) {
		for range 2 { // messages can arrive twice
			if err := second.Merge(message); err != nil {
				t.Error(err)
			}
		}
	})
	for _, r := range []Revocation{{TokenID: "a", Until: at.time.Add(time.Hour)}, {User: "bob"}, {User: "bob"}} {
		if _, err := first.Revoke(r); err != nil {
			t.Fatal(err)
		}
	}
	if got := len(second.All()); got != 2 {
		t.Errorf("the other node has %d revocations, want 2", got)
	}
	first.Sync()
	restarted := newTestList(at, store)
	restarted.Sync()
	if got := len(restarted.All()); got != 2 {
		t.Errorf("after a restart of all nodes, there are %d revocations, want 2", got)
	}
	at.time = at.time.Add(time.Hour + margin/2) // tokens are accepted a little longer than their exp
	restarted.forgetExpired()
	if got := len(restarted.All()); got != 2 {
		t.Errorf("just after the token has expired, there are %d revocations, want 2", got)
	}
	at.time = at.time.Add(margin)
	restarted.forgetExpired()
	if got := restarted.All(); len(got) != 1 || got[0].User != "bob" || len(restarted.entries) != 1 {
		t.Errorf("after the token has expired, there are the revocations %v, want that of bob", got)
	}
	if restarted.Sync(); strings.Contains(string(store.values[storedName]), `"jti"`) {
		t.Errorf("the store still has %s, want only that of bob", store.values[storedName])
	}
}

// A node that starts after any of the three documented steps still knows what is revoked.
func TestRevocationsSurviveKeyChange(t *testing.T) {
	t.Parallel()
	at, store := newClock(), newMemoryStore()
	encrypted, err := sealed.New(store, []secret.String{"old"})
	if err != nil {
		t.Fatal(err)
	}
	running := newTestList(at, encrypted)
	if _, err := running.Revoke(Revocation{User: "bob"}); err != nil {
		t.Fatal(err)
	}
	for step, keys := range [][]secret.String{{"old"}, {"old", "new"}, {"new", "old"}, {"new"}} {
		if err := encrypted.UseKeys(keys); err != nil {
			t.Fatal(err)
		}
		running.Sync()
		only, err := sealed.New(store, keys[:1])
		if err != nil {
			t.Fatal(err)
		}
		restarted := newTestList(at, only)
		if restarted.Sync(); len(restarted.All()) != 1 {
			t.Errorf("after step %d, a restarted node has the revocations %v, want that of bob", step, restarted.All())
		}
	}
}

// Whoever can write to the store can neither revoke tokens nor use up the limit.
func TestForgedRevocationsAreIgnored(t *testing.T) {
	t.Parallel()
	at, store := newClock(), newMemoryStore()
	encrypted, err := sealed.New(store, []secret.String{"key"})
	if err != nil {
		t.Fatal(err)
	}
	forger := newTestList(at, store)
	for i := range maxEntries {
		if _, err := forger.Revoke(Revocation{User: fmt.Sprint(i)}); err != nil {
			t.Fatal(err)
		}
	}
	forger.Sync()
	forged := store.values[storedName]
	r := newTestList(at, encrypted)
	if r.Sync(); len(r.All()) != 0 {
		t.Errorf("a node has read %d forged revocations", len(r.All()))
	}
	if string(store.values[storedName]) != string(forged) {
		t.Error("a node without revocations has deleted what another key may decrypt")
	}
	if _, err := r.Revoke(Revocation{User: "bob"}); err != nil {
		t.Error(err)
	}
	r.Sync()
	restarted := newTestList(at, encrypted)
	if restarted.Sync(); len(restarted.All()) != 1 {
		t.Errorf("after a restart, there are %d revocations, want that of bob", len(restarted.All()))
	}
}

// It would refuse the tokens that the user gets until then.
func TestRevocationsFromTheFutureAreIgnored(t *testing.T) {
	t.Parallel()
	at := newClock()
	f := func(ahead time.Duration, want int) {
		t.Helper()
		other, r := newClock(), newTestList(at, nil)
		other.time = at.time.Add(ahead)
		sender := newTestList(other, nil)
		sender.SetBroadcast(func(message []byte) {
			if err := r.Merge(message); err != nil {
				t.Error(err)
			}
		})
		if _, err := sender.Revoke(Revocation{User: "bob"}); err != nil || len(r.All()) != want {
			t.Errorf("the clock of another node is %s ahead: got %d revocations and %v, want %d", ahead, len(r.All()), err, want)
		}
	}
	f(margin, 1) // clocks may differ a little
	f(margin+time.Second, 0)
}

// The last decision counts on all nodes, in whatever order they learn of it, and even if their clocks differ.
func TestRevocationsCanBeWithdrawn(t *testing.T) {
	t.Parallel()
	for _, name := range []Revocation{{User: "bob"}, {TokenID: "a"}} {
		for _, ahead := range []time.Duration{-time.Minute, 0, time.Minute} {
			checkDecisions(t, name, ahead)
		}
	}
	r := newTestList(newClock(), nil)
	if _, err := r.Withdraw(Revocation{User: "bob"}); !errors.Is(err, ErrNotRevoked) {
		t.Errorf("nothing was revoked: got %v, want ErrNotRevoked", err)
	}
}

// checkDecisions revokes on one node and withdraws on another, whose clock is ahead, several times within the same second.
func checkDecisions(t *testing.T, name Revocation, ahead time.Duration) {
	t.Helper()
	at, atOther := newClock(), newClock()
	atOther.time = at.time.Add(ahead)
	var messages [][]byte
	nodes := []testList{newTestList(at, nil), newTestList(atOther, nil)}
	for i, n := range nodes {
		n.SetBroadcast(func(message []byte) {
			messages = append(messages, message)
			if err := nodes[1-i].Merge(message); err != nil {
				t.Error(err)
			}
		})
	}
	for step := range 5 {
		decide, want := nodes[0].Revoke, 1
		if step%2 == 1 {
			decide, want = nodes[1].Withdraw, 0
		}
		if _, err := decide(name); err != nil {
			t.Fatal(err)
		}
		all := nodes
		for first := range messages { // nodes that learn of them in another order
			late := newTestList(at, nil)
			for i := range messages {
				if err := late.Merge(messages[(first+i)%len(messages)]); err != nil {
					t.Error(err)
				}
			}
			all = append(all, late)
		}
		for i, n := range all {
			if got := n.All(); len(got) != want {
				t.Errorf("%+v, clock %s ahead: after step %d, node %d has the revocations %v, want %d", name, ahead, step, i, got, want)
			}
		}
	}
}

func TestRevocationsAreBounded(t *testing.T) {
	t.Parallel()
	r := newTestList(newClock(), nil)
	name := func(i int) Revocation { return Revocation{TokenID: fmt.Sprintf("%*d", maxNameLength, i)} }
	for i := range maxEntries {
		if _, err := r.Revoke(name(i)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := r.Revoke(name(-1)); !errors.Is(err, ErrTooMany) {
		t.Errorf("got %v, want ErrTooMany", err)
	}
	if _, err := r.Revoke(name(1)); err != nil {
		t.Errorf("a token that is already revoked: %v", err)
	}
	for i := range maxEntries {
		if _, err := r.Withdraw(name(i)); err != nil {
			t.Fatal(err)
		}
	}
	if state, err := r.MarshalBinary(); err != nil || len(state) > 6<<20 {
		t.Errorf("the state has %d bytes and the error is %v; gossip allows 6 MiB", len(state), err)
	}
	if _, err := r.Revoke(name(-1)); err != nil || len(r.All()) != 1 {
		t.Errorf("after all were withdrawn: got %v and %d revocations, want 1", err, len(r.All()))
	}
}
