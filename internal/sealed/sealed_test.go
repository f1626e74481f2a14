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

	type testCase struct {
		name    string
		store   *Store
		want    string
		wantErr error
	}
	expect := func(what string, tc testCase) {
		t.Helper()
		if got, err := tc.store.Get(t.Context(), tc.name); string(got) != tc.want || !errors.Is(err, tc.wantErr) {
			t.Errorf("%s: got %q, %v, want %q, %v", what, got, err, tc.want, tc.wantErr)
		}
	}

	s := withKeys("old key")
	expect("no value", testCase{name: "a", store: s})

	if err := s.Put(t.Context(), "a", []byte("private")); err != nil || bytes.Contains(m["a"], []byte("private")) {
		t.Errorf("the store has %q, and the error is %v", m["a"], err)
	}
	expect("the same key", testCase{name: "a", store: s, want: "private"})
	expect("another key", testCase{name: "a", store: withKeys("new key"), wantErr: ErrUnreadable})
	expect("a new key and the old one", testCase{name: "a", store: withKeys("new key", "old key"), want: "private"})
	expect("the new key afterwards", testCase{name: "a", store: withKeys("new key"), want: "private"})
	expect("the old key afterwards", testCase{name: "a", store: s, wantErr: ErrUnreadable})

	if err := s.Keyring.Use([]secret.String{"new key"}); err != nil {
		t.Fatal(err)
	}
	expect("after the key was replaced", testCase{name: "a", store: s, want: "private"})

	m["b"] = m["a"]
	expect("the value of another name", testCase{name: "b", store: s, wantErr: ErrUnreadable})
	m["a"][len(m["a"])-1]++
	expect("a changed value", testCase{name: "a", store: s, wantErr: ErrUnreadable})
	m["a"] = []byte("x")
	expect("a forged value", testCase{name: "a", store: s, wantErr: ErrUnreadable})

	if err := s.Keyring.Use(nil); err == nil {
		t.Error("a store without keys has no error")
	}
}
