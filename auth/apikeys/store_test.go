package apikeys

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newClock() *testutil.Clock { return testutil.NewClock(time.Unix(1_700_000_000, 0)) }

func newStore(at *testutil.Clock) *Store { return New(new(replicatedtest.Cluster).Add(at.Now), nil) }

func addKey(t *testing.T, store *Store, info Info) {
	t.Helper()
	if _, err := store.Add(info); err != nil {
		t.Fatal(err)
	}
}

func TestStoreErrors(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	store.SetConfigured([]Info{{Name: "file"}})
	addKey(t, store, Info{Name: "shop"})
	f := func(info Info, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if _, err := store.Add(info); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%+v: got %v, want %s", info, err, want)
			}
		})
	}
	f(Info{Name: "shop"}, ErrExists.Error())
	f(Info{Name: "file"}, ErrExists.Error())
	f(Info{Name: "a b"}, "name: ")
	f(Info{Name: ".."}, "name: ")
	f(Info{Name: "a", Scope: "a\nb"}, "scope: ")
	f(Info{Name: "a", Claims: map[string]string{"plan": "\r"}}, "claims.plan: ")
	f(Info{Name: "a", ExpiresAt: at.Now()}, "expires_at: ")
	for name, want := range map[string]error{"file": ErrInConfig, "other": ErrNotFound} {
		t.Run("delete "+name, func(t *testing.T) {
			if _, _, err := store.Delete(name); !errors.Is(err, want) {
				t.Errorf("Delete(%q) returns %v, want %v", name, err, want)
			}
		})
	}
}

func TestUpdateKeepsFieldsOfLaterReleases(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())
	entry := keyEntry + strings.Repeat("x", 32)
	_, _ = store.shared.Set(entry, []byte(`{"name": "shop", "only_from": "10.0.0.0/8"}`), time.Time{})
	if _, _, _, err := store.Update("shop", Patch{Scope: new("a"), ExpiresAt: &time.Time{}}); err != nil {
		t.Fatal(err)
	}
	if got := string(store.shared.Get(entry)); !strings.Contains(got, `"only_from":"10.0.0.0/8"`) {
		t.Errorf("got %s", got)
	}
}

func TestListHasPages(t *testing.T) {
	t.Parallel()
	store := newStore(newClock())
	store.SetConfigured([]Info{{Name: "c"}})
	for _, name := range []string{"e", "a", "d", "b"} {
		addKey(t, store, Info{Name: name})
	}
	got := ""
	for after, isLast := "", false; !isLast; isLast = after == "" {
		var keys []Listed
		keys, after = store.List(t.Context(), "", after, 2)
		for _, k := range keys {
			got += k.Name
		}
		got += "|"
	}
	if got != "ab|cd|e|" {
		t.Errorf("got the pages %s", got)
	}
}

// memoryUses is a [UseStore].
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
	at := newClock()
	network := replicatedtest.Cluster{}
	uses := memoryUses{}
	first := New(network.Add(at.Now), uses)
	second := New(network.Add(at.Now), uses)
	lastUse := func() time.Time {
		keys, _ := first.List(t.Context(), "", "", 1)
		return keys[0].LastUsedAt
	}
	addKey(t, first, Info{Name: "shop", CreatedAt: at.Now()})
	network.Sync()
	first.RecordUse("shop", at.Now())
	at.Advance(time.Minute)
	second.RecordUse("shop", at.Now())
	second.exchangeUses(t.Context())
	first.exchangeUses(t.Context())
	if got := lastUse(); !got.Equal(at.Now()) {
		t.Errorf("got the last use %v, want %v", got, at.Now())
	}
	uses["shop"] = at.Now().Unix() + 1
	if got := lastUse(); !got.Equal(at.Now()) {
		t.Errorf("got the last use %v from the future", got)
	}
	_, _, _ = first.Delete("shop")
	first.exchangeUses(t.Context())
	if len(first.uses.byName) > 0 {
		t.Error("the use of a deleted key remains")
	}
	addKey(t, first, Info{Name: "shop", CreatedAt: at.Now().Add(time.Hour)})
	if got := lastUse(); !got.IsZero() {
		t.Errorf("a new key with the same name was used at %v", got)
	}
}

func TestUnknownPlansCountOnlyValidStoredKeys(t *testing.T) {
	t.Parallel()
	at := newClock()
	store := newStore(at)
	pro := map[string]string{"plan": "pro"}

	store.SetConfigured([]Info{{Name: "file", Claims: pro}})
	addKey(t, store, Info{Name: "shop", Claims: pro})
	addKey(t, store, Info{Name: "trial", Claims: pro, ExpiresAt: at.Now().Add(time.Hour)})
	addKey(t, store, Info{Name: "expired", Claims: pro, ExpiresAt: at.Now().Add(time.Second)})
	addKey(t, store, Info{Name: "without"})
	at.Advance(time.Minute)

	want := map[string]int{"pro": 2}
	if got := store.CountUnknownPlans(func(string) bool { return false }); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
