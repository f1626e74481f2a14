package sealed

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// memory is an in-memory backend that holds the encrypted values.
type memory map[string][]byte

func (m memory) Get(_ context.Context, name string) ([]byte, error) { return m[name], nil }

func (m memory) Put(_ context.Context, name string, value []byte) error {
	m[name] = value
	return nil
}

// newStore returns a store that encrypts with the first key, and can decrypt with all of them.
func newStore(t *testing.T, backend memory, keys ...secret.String) *Store {
	t.Helper()
	store := &Store{Values: backend, Keyring: new(Keyring)}
	if err := store.Keyring.Use(keys); err != nil {
		t.Fatal(err)
	}
	return store
}

// put stores the value "private" under a name.
func put(t *testing.T, store *Store, name string) {
	t.Helper()
	if err := store.Put(t.Context(), name, []byte("private")); err != nil {
		t.Fatal(err)
	}
}

// expectReadable checks that a name has the value of put.
func expectReadable(t *testing.T, store *Store, name string) {
	t.Helper()
	if got, err := store.Get(t.Context(), name); string(got) != "private" || err != nil {
		t.Errorf("%s: got %q and %v, want the value", name, got, err)
	}
}

// expectUnreadable checks that reading a name fails with ErrUnreadable.
func expectUnreadable(t *testing.T, store *Store, name string) {
	t.Helper()
	if got, err := store.Get(t.Context(), name); len(got) > 0 || !errors.Is(err, ErrUnreadable) {
		t.Errorf("%s: got %q and %v, want ErrUnreadable", name, got, err)
	}
}

func TestValuesAreEncrypted(t *testing.T) {
	t.Parallel()
	backend := memory{}
	store := newStore(t, backend, "the key")
	if got, err := store.Get(t.Context(), "a"); len(got) > 0 || err != nil {
		t.Errorf("a missing value: got %q and %v, want neither a value nor an error", got, err)
	}

	put(t, store, "a")

	if bytes.Contains(backend["a"], []byte("private")) {
		t.Errorf("the backend has the plain text: %q", backend["a"])
	}
	expectReadable(t, store, "a")
	expectUnreadable(t, newStore(t, backend, "another key"), "a")
}

func TestReadingReencryptsWithTheFirstKey(t *testing.T) {
	t.Parallel()
	backend := memory{}
	original := newStore(t, backend, "old key")
	put(t, original, "a")

	expectReadable(t, newStore(t, backend, "new key", "old key"), "a")

	// Since that read, only the new key fits.
	expectReadable(t, newStore(t, backend, "new key"), "a")
	expectUnreadable(t, original, "a")

	// A running store can switch to it.
	if err := original.Keyring.Use([]secret.String{"new key"}); err != nil {
		t.Fatal(err)
	}
	expectReadable(t, original, "a")
}

// The name of a value is authenticated with it, so even an intact value is unreadable under another name.
func TestTamperedValuesAreUnreadable(t *testing.T) {
	t.Parallel()
	backend := memory{}
	store := newStore(t, backend, "the key")
	put(t, store, "original")
	put(t, store, "changed")

	backend["copied from another name"] = backend["original"]
	backend["changed"][len(backend["changed"])-1]++
	backend["forged"] = []byte("x")

	expectUnreadable(t, store, "copied from another name")
	expectUnreadable(t, store, "changed")
	expectUnreadable(t, store, "forged")
}

func TestKeyringNeedsAKey(t *testing.T) {
	t.Parallel()
	store := newStore(t, memory{}, "the key")

	if err := store.Keyring.Use(nil); err == nil {
		t.Error("an empty list of keys is accepted")
	}
}
