package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

const (
	// orderLockTime is when the lock of a domain expires if its node has crashed. A running order extends it.
	orderLockTime = 15 * time.Second
	// lockPause is the time between two tries of a caller that waits for a lock.
	lockPause = 50 * time.Millisecond
)

var errLocked = errors.New("another node has locked the certificate store")

// Locks are named locks that all nodes share.
type Locks interface {
	// Lock takes a lock that is free, or extends one that the owner already has, and reports whether the owner has it
	// now. It does not wait. The lock expires after d.
	Lock(ctx context.Context, name, owner string, d time.Duration) (bool, error)
	// Unlock releases a lock if the owner has it.
	Unlock(ctx context.Context, name, owner string) error
}

// lock is one claim to a lock in the store.
type lock struct {
	locks    Locks
	name     string
	owner    string
	duration time.Duration
}

// newLock returns a claim to the lock with this name, which expires after d unless it is extended.
func (s *store) newLock(name string, d time.Duration) *lock {
	return &lock{locks: s.locks, name: s.fullName(name), owner: rand.Text(), duration: d}
}

// hold takes or extends the lock. It returns false if somebody else has it.
func (l *lock) hold(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	hasLock, err := l.locks.Lock(ctx, l.name, l.owner, l.duration)
	if err != nil {
		return false, fmt.Errorf("cannot lock the certificate store: %w", err)
	}
	return hasLock, nil
}

// wait takes the lock as soon as it is free. It returns errLocked if ctx ends before that.
func (l *lock) wait(ctx context.Context) error {
	for {
		// Only the store's own timeout ends a call, so that an error names the real cause.
		hasLock, err := l.hold(context.WithoutCancel(ctx))
		if hasLock || err != nil {
			return err
		}
		if !deadline.Sleep(ctx, lockPause) {
			return errLocked
		}
	}
}

// keep extends a lock that the caller holds, until the caller calls release. It calls onLost if somebody else has the
// lock. An outage of the store is no loss, because nobody can take the lock meanwhile.
func (l *lock) keep(onLost func()) (release func()) {
	ctx, cancel := context.WithCancel(context.Background())

	var extending sync.WaitGroup
	extending.Go(func() {
		interval := l.duration / 5 // so the lock survives a call that times out
		for deadline.Sleep(ctx, interval) {
			// A call that is canceled could still arrive after the release, and take the lock again.
			hasLock, err := l.hold(context.WithoutCancel(ctx))
			if err == nil && !hasLock {
				onLost()
				return
			}
		}
	})

	return func() {
		cancel()
		extending.Wait()
		l.release()
	}
}

// release frees the lock. It takes no context, because it must also work while the node is stopping.
func (l *lock) release() {
	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()

	_ = l.locks.Unlock(ctx, l.name, l.owner) // if this fails, the lock expires by itself
}
