// Package sealed encrypts what all nodes share in Redis. Anyone who can write there can delete a value, or replace it
// with an older one of the same name. They cannot read, change or forge one.
package sealed

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// ErrUnreadable means that a value was not written with any of the keys.
var ErrUnreadable = errors.New("the value was not written with a key of this cluster")

// Values keep bytes by name. Get returns nil if there are none.
type Values interface {
	Get(ctx context.Context, name string) ([]byte, error)
	Put(ctx context.Context, name string, value []byte) error
}

// Store encrypts values. It is safe for concurrent use, and implements [Values] itself.
type Store struct {
	values  Values
	ciphers atomic.Pointer[[]cipher.AEAD] // the first one encrypts, all can decrypt
}

// New returns a store with at least one key, see [Store.UseKeys].
func New(values Values, keys []secret.String) (*Store, error) {
	s := &Store{values: values}
	return s, s.UseKeys(keys)
}

// UseKeys replaces the keys. All can decrypt, and the first one encrypts.
func (s *Store) UseKeys(keys []secret.String) error {
	if len(keys) == 0 {
		return errors.New("there is no key to encrypt values with")
	}
	var ciphers []cipher.AEAD
	for _, key := range keys {
		aead, err := NewCipher(key)
		if err != nil {
			return err
		}
		ciphers = append(ciphers, aead)
	}
	s.ciphers.Store(&ciphers)
	return nil
}

// NewCipher returns AES-256-GCM with a key that is derived from a cluster key. Seal and Open take no nonce.
func NewCipher(key secret.String) (cipher.AEAD, error) {
	derived, err := hkdf.Key(sha256.New, []byte(key), nil, "values in Redis", 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(derived)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// Get returns a value, nil if there is none, or [ErrUnreadable]. If an older key has encrypted it, Get writes it again
// with the first one.
func (s *Store) Get(ctx context.Context, name string) ([]byte, error) {
	sealed, err := s.values.Get(ctx, name)
	if err != nil || sealed == nil {
		return nil, err
	}
	for i, aead := range *s.ciphers.Load() {
		value, err := aead.Open(nil, nil, sealed, []byte(name))
		if err != nil {
			continue
		}
		if i > 0 {
			err = s.Put(ctx, name, value)
		}
		return value, err
	}
	return nil, ErrUnreadable
}

// Put encrypts and writes a value.
func (s *Store) Put(ctx context.Context, name string, value []byte) error {
	return s.values.Put(ctx, name, (*s.ciphers.Load())[0].Seal(nil, nil, value, []byte(name)))
}
