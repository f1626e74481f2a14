package acme

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

// Locks let one node at a time do something.
type Locks interface {
	// Lock returns true for one caller until Unlock, or until the time has passed.
	Lock(ctx context.Context, name string, d time.Duration) (bool, error)
	Unlock(ctx context.Context, name string) error
}

// storeTimeout bounds each call to the store.
const storeTimeout = 5 * time.Second

// store has what all nodes share about the domains of one certificate authority.
type store struct {
	values    sealed.Values
	locks     Locks
	authority string // URL
}

func (s *store) fullName(name string) string { return name + " " + s.authority }

// get returns nil if there is no such value, or none that the cluster keys can decrypt.
func (s *store) get(ctx context.Context, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	value, err := s.values.Get(ctx, s.fullName(name))
	if errors.Is(err, sealed.ErrUnreadable) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the certificate store: %w", err)
	}
	return value, nil
}

func (s *store) put(ctx context.Context, name string, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return s.values.Put(ctx, s.fullName(name), value)
}

// lock returns true for one node until unlock, or until the time has passed.
func (s *store) lock(ctx context.Context, domain string, d time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	locked, err := s.locks.Lock(ctx, s.fullName(domain), d)
	return err == nil && locked
}

// unlock is also called when the node stops.
func (s *store) unlock(domain string) {
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()
	_ = s.locks.Unlock(ctx, s.fullName(domain)) // otherwise the lock expires
}
