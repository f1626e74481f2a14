package acme

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
)

// Locks are named locks that all nodes share.
type Locks interface {
	// Lock tries to take a lock, and reports whether it did. It does not wait. The lock expires after d.
	Lock(ctx context.Context, name string, d time.Duration) (bool, error)
	// Extend makes a lock expire after d from now. It does nothing if the lock has been released.
	Extend(ctx context.Context, name string, d time.Duration) error
	Unlock(ctx context.Context, name string) error
}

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
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	value, err := s.values.Get(ctx, s.fullName(name))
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

// lock tries to take the lock with this name, which expires after d. It returns false if the lock is taken.
func (s *store) lock(ctx context.Context, name string, d time.Duration) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	hasLock, err := s.locks.Lock(ctx, s.fullName(name), d)
	if err != nil {
		return false, fmt.Errorf("cannot lock the certificate store: %w", err)
	}
	return hasLock, nil
}

// keepLock extends a lock that the caller has taken for d, until the caller releases it with unlock.
func (s *store) keepLock(name string, d time.Duration) (unlock func()) {
	ctx, cancel := context.WithCancel(context.Background())

	var extending sync.WaitGroup
	extending.Go(func() {
		interval := d / 5 // so the lock survives a call that times out
		for deadline.Sleep(ctx, interval) {
			callCtx, cancelCall := context.WithTimeout(ctx, storeTimeout)
			_ = s.locks.Extend(callCtx, s.fullName(name), d) // at worst, another node orders too
			cancelCall()
		}
	})

	return func() {
		cancel()
		extending.Wait()
		s.unlock(name)
	}
}

// unlock releases the lock with this name. It takes no context, because it must also work while the node is stopping.
func (s *store) unlock(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()

	_ = s.locks.Unlock(ctx, s.fullName(name)) // if this fails, the lock expires by itself
}
