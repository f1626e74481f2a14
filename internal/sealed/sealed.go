// Package sealed encrypts and authenticates the values that nodes share in Redis. An attacker with access to Redis
// cannot read, change or forge a value. The attacker can still delete one, or replace it with an older value of the
// same name.
package sealed

import (
	"context"
	"errors"
)

// ErrUnreadable means that a value was not written with any of the keys.
var ErrUnreadable = errors.New("the value was not written with a key of this cluster")

// Values store bytes by name. Get returns nil if the name has no value.
type Values interface {
	Get(ctx context.Context, name string) ([]byte, error)
	Put(ctx context.Context, name string, value []byte) error
}

// Store encrypts values. It is safe for concurrent use, and implements [Values] itself.
type Store struct {
	Values  Values
	Keyring *Keyring
}

// Get returns a decrypted value, or nil if there is none. If no key decrypts it, the error is [ErrUnreadable]. If it
// was encrypted with an older key, Get writes it again with the first key.
func (s Store) Get(ctx context.Context, name string) ([]byte, error) {
	value, hasOlderKey, err := s.open(ctx, name)
	if hasOlderKey {
		err = s.Put(ctx, name, value)
	}
	return value, err
}

// Peek is like Get, but writes nothing.
func (s Store) Peek(ctx context.Context, name string) ([]byte, error) {
	value, _, err := s.open(ctx, name)
	return value, err
}

func (s Store) open(ctx context.Context, name string) (value []byte, hasOlderKey bool, err error) {
	sealed, err := s.Values.Get(ctx, name)
	if err != nil || sealed == nil {
		return nil, false, err
	}

	for i, key := range s.Keyring.Keys() {
		if value, err := key.Open(nil, nil, sealed, []byte(name)); err == nil {
			return value, i > 0, nil
		}
	}
	return nil, false, ErrUnreadable
}

// Put encrypts and writes a value.
func (s Store) Put(ctx context.Context, name string, value []byte) error {
	// The name is authenticated as additional data, so that a value cannot be copied to another name.
	sealed := s.Keyring.Keys()[0].Seal(nil, nil, value, []byte(name))
	return s.Values.Put(ctx, name, sealed)
}
