package acme

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

// storeTimeout bounds each call to the store.
const storeTimeout = 5 * time.Second

// store holds the certificates, challenge tokens and locks that all nodes share for one certificate authority.
type store struct {
	values    sealed.Values
	locks     Locks
	authority string // the directory URL, which is part of every name
}

// fullName returns the key for a name in the store. It includes the directory URL, so that the data of different
// certificate authorities stays apart.
func (s *store) fullName(name string) string { return name + " " + s.authority }

// get returns the value with this name. It returns nil if there is none, or if none of the cluster keys can decrypt it.
// It returns both the value and an error if it could read the value, but not encrypt it with the current key.
func (s *store) get(ctx context.Context, name string) ([]byte, error) {
	return s.read(ctx, name, s.values.Get)
}

// peek is like get, but never writes the value again with the current key. That write needs no lock, so it could undo
// another node's change.
func (s *store) peek(ctx context.Context, name string) ([]byte, error) {
	if encrypted, ok := s.values.(sealed.Store); ok {
		return s.read(ctx, name, encrypted.Peek)
	}
	return s.get(ctx, name)
}

// getFunc is the type of [sealed.Values.Get].
type getFunc func(ctx context.Context, name string) ([]byte, error)

func (s *store) read(ctx context.Context, name string, get getFunc) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	value, err := get(ctx, s.fullName(name))
	if errors.Is(err, sealed.ErrUnreadable) {
		return nil, nil
	}
	if err != nil {
		return value, fmt.Errorf("cannot use the certificate store: %w", err)
	}
	return value, nil
}

func (s *store) put(ctx context.Context, name string, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	if err := s.values.Put(ctx, s.fullName(name), value); err != nil {
		return fmt.Errorf("cannot write to the certificate store: %w", err)
	}
	return nil
}
