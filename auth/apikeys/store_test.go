package apikeys

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_700_000_000, 0)) }

func newStore(at *testutil.Clock) *Store { return New(new(replicatedtest.Cluster).Add(at.Now), nil) }

// addKey adds a key that must be valid.
func addKey(t *testing.T, store *Store, info Info) {
	t.Helper()
	if _, err := store.Add(info); err != nil {
		t.Fatal(err)
	}
}

func TestAddRejectsInvalidKeys(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	store.SetConfigured([]Info{{Name: "file"}})
	addKey(t, store, Info{Name: "shop"})

	f := func(info Info, wantPrefix string) {
		t.Helper()
		t.Run(testutil.CaseName(wantPrefix), func(t *testing.T) {
			t.Helper()
			if _, err := store.Add(info); err == nil || !strings.HasPrefix(err.Error(), wantPrefix) {
				t.Errorf("%+v: got %v, want %s", info, err, wantPrefix)
			}
		})
	}

	f(Info{Name: "shop"}, ErrExists.Error())
	f(Info{Name: "file"}, ErrExists.Error())
	f(Info{Name: "a b"}, "name: ")
	f(Info{Name: ".."}, "name: ") // clients would resolve it in the path /keys/..
	f(Info{Name: "a", Scope: "a\nb"}, "scope: ")
	f(Info{Name: "a", Claims: map[string]string{"plan": "\r"}}, "claims.plan: ")
	f(Info{Name: "a", ExpiresAt: clock.Now()}, "expires_at: ") // not in the future
}

func TestOnlyStoredKeysCanBeDeleted(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())
	store.SetConfigured([]Info{{Name: "file"}})
	addKey(t, store, Info{Name: "shop"})

	for name, want := range map[string]error{"file": ErrInConfig, "other": ErrNotFound} {
		if _, _, err := store.Delete(name); !errors.Is(err, want) {
			t.Errorf("Delete(%q) returns %v, want %v", name, err, want)
		}
	}
}

// A node that has not loaded the keys deletes one by writing a nameDeletion. That must end a leaked key, but not a key
// that takes its name later.
func TestDeletionByNameEndsOnlyKeysCreatedUpToItsTime(t *testing.T) {
	t.Parallel()
	clock := newClock()
	deletion := nameDeletion{Name: "shop", At: clock.Now()}

	f := func(name string, createdAt time.Time, wantExists bool) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			store := newStore(clock)
			addKey(t, store, Info{Name: "shop", CreatedAt: createdAt})

			// The deletion arrives. It finds the key by its name, so the hash in the entry's key does not matter.
			if _, err := store.set(write{key: entryKey(deletionEntry, secretHash{}), value: deletion}); err != nil {
				t.Fatal(err)
			}

			if got := store.Has("shop"); got != wantExists {
				t.Errorf("the key exists: got %v, want %v", got, wantExists)
			}
		})
	}

	const exists, isDeleted = true, false
	f("created before", deletion.At.Add(-time.Second), isDeleted)
	f("created at the same time", deletion.At, isDeleted)
	f("created after", deletion.At.Add(time.Second), exists)
}

func TestUpdateKeepsFieldsOfLaterReleases(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())

	// A later release has written a key with a field that this one does not know. The x's stand for its hash.
	entry := keyEntry + strings.Repeat("x", 32)
	_, _ = store.shared.Set(entry, []byte(`{"name": "shop", "only_from": "10.0.0.0/8"}`), time.Time{})

	// A change of the expiry rewrites the key's own entry, which could lose the field.
	if _, _, _, err := store.Update("shop", Patch{Scope: new("a"), ExpiresAt: &time.Time{}}); err != nil {
		t.Fatal(err)
	}

	if got := string(store.shared.Get(entry)); !strings.Contains(got, `"only_from":"10.0.0.0/8"`) {
		t.Errorf("got %s, want only_from to be kept", got)
	}
}

func TestListHasPages(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())
	store.SetConfigured([]Info{{Name: "c"}})
	for _, name := range []string{"e", "a", "d", "b"} {
		addKey(t, store, Info{Name: name})
	}

	var pages [][]string
	for after := ""; ; {
		keys, next := store.List(t.Context(), "", after, 2) // no search, and two keys per page
		var names []string
		for _, key := range keys {
			names = append(names, key.Name)
		}
		pages = append(pages, names)

		if next == "" {
			break
		}
		after = next
	}

	want := [][]string{{"a", "b"}, {"c", "d"}, {"e"}} // stored and configured keys are sorted together
	if diff := cmp.Diff(want, pages); diff != "" {
		t.Errorf("pages differ (-want +got):\n%s", diff)
	}
}

// memoryUses is a [UseStore]. It stands for Redis, where all nodes record the last use of each key in Unix seconds.
type memoryUses map[string]int64

func (m memoryUses) Record(_ context.Context, times map[string]int64) error {
	for name, at := range times {
		m[name] = max(m[name], at)
	}
	return nil
}

func (m memoryUses) Get(context.Context, []string) (map[string]int64, error) { return m, nil }

func (m memoryUses) Latest(context.Context, int) (map[string]int64, error) { return nil, nil }

func TestLastUseCountsAllNodes(t *testing.T) {
	t.Parallel()
	clock := newClock()
	network := replicatedtest.Cluster{}
	uses := memoryUses{}
	first := New(network.Add(clock.Now), uses)
	second := New(network.Add(clock.Now), uses)
	lastUse := func() time.Time {
		keys, _ := first.List(t.Context(), "", "", 1)
		return keys[0].LastUsedAt
	}
	addKey(t, first, Info{Name: "shop", CreatedAt: clock.Now()})
	network.Sync()

	// The first node learns that the second one has seen the key a minute later.
	first.RecordUse("shop", clock.Now())
	clock.Advance(time.Minute)
	second.RecordUse("shop", clock.Now())
	second.exchangeUses(t.Context())
	first.exchangeUses(t.Context())
	if got := lastUse(); !got.Equal(clock.Now()) {
		t.Errorf("got the last use %v, want %v", got, clock.Now())
	}

	// A time in the future is not shown.
	uses["shop"] = clock.Now().Unix() + 1
	if got := lastUse(); !got.Equal(clock.Now()) {
		t.Errorf("got the last use %v from the future", got)
	}

	// The last use ends with its key.
	_, _, _ = first.Delete("shop")
	first.exchangeUses(t.Context())
	if len(first.uses.byName) > 0 {
		t.Error("the use of a deleted key remains")
	}

	// The old uses are still in Redis, but a key that was created after them ignores them.
	addKey(t, first, Info{Name: "shop", CreatedAt: clock.Now().Add(time.Hour)})
	if got := lastUse(); !got.IsZero() {
		t.Errorf("a new key with the same name was used at %v", got)
	}
}

// The name of a deleted key can be taken again before the next exchange of uses has dropped its last use.
func TestNewKeyDoesNotInheritTheLastUseOfItsName(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	addKey(t, store, Info{Name: "shop", CreatedAt: clock.Now()})
	store.RecordUse("shop", clock.Now())

	clock.Advance(time.Second) // uses have whole seconds, and one before the creation is ignored
	if _, _, err := store.Delete("shop"); err != nil {
		t.Fatal(err)
	}
	addKey(t, store, Info{Name: "shop", CreatedAt: clock.Now()})

	keys, _ := store.Recent(1)
	if got := keys[0].LastUsedAt; !got.IsZero() {
		t.Errorf("got the last use %v, want none", got)
	}
}

func TestUnknownPlansCountOnlyValidStoredKeys(t *testing.T) {
	t.Parallel()
	clock := newClock()
	store := newStore(clock)
	pro := map[string]string{"plan": "pro"}

	// Three keys do not count: "file" is not stored, "expired" ends before the count, and "without" has no plan.
	store.SetConfigured([]Info{{Name: "file", Claims: pro}})
	addKey(t, store, Info{Name: "shop", Claims: pro})
	addKey(t, store, Info{Name: "trial", Claims: pro, ExpiresAt: clock.Now().Add(time.Hour)})
	addKey(t, store, Info{Name: "expired", Claims: pro, ExpiresAt: clock.Now().Add(time.Second)})
	addKey(t, store, Info{Name: "without"})
	clock.Advance(time.Minute)

	isKnown := func(string) bool { return false } // no plan exists, so "pro" is unknown
	want := map[string]int{"pro": 2}              // shop and trial
	if got := store.CountUnknownPlans(isKnown); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
