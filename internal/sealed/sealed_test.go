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

func TestStore(t *testing.T) {
	t.Parallel()
	m := memory{}
	withKeys := func(keys ...secret.String) *Store {
		s := &Store{Values: m, Keyring: new(Keyring)}
		err := s.Keyring.Use(keys)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	expect := func(what, name string, s *Store, want string, wantErr error) {
		t.Helper()
		if got, err := s.Get(t.Context(), name); string(got) != want || !errors.Is(err, wantErr) {
			t.Errorf("%s: got %q, %v, want %q, %v", what, got, err, want, wantErr)
		}
	}
	s := withKeys("old key")
	expect("no value", "a", s, "", nil)
	if err := s.Put(t.Context(), "a", []byte("private")); err != nil || bytes.Contains(m["a"], []byte("private")) {
		t.Errorf("the store has %q, and the error is %v", m["a"], err)
	}
	expect("the same key", "a", s, "private", nil)
	expect("another key", "a", withKeys("new key"), "", ErrUnreadable)
	expect("a new key and the old one", "a", withKeys("new key", "old key"), "private", nil)
	expect("the new key afterwards", "a", withKeys("new key"), "private", nil)
	expect("the old key afterwards", "a", s, "", ErrUnreadable)
	if err := s.Keyring.Use([]secret.String{"new key"}); err != nil {
		t.Fatal(err)
	}
	expect("after the key was replaced", "a", s, "private", nil)

	m["b"] = m["a"]
	expect("the value of another name", "b", s, "", ErrUnreadable)
	m["a"][len(m["a"])-1]++
	expect("a changed value", "a", s, "", ErrUnreadable)
	m["a"] = []byte("x")
	expect("a forged value", "a", s, "", ErrUnreadable)
	if err := s.Keyring.Use(nil); err == nil {
		t.Error("a store without keys has no error")
	}
}
