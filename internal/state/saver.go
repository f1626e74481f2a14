package state

import (
	"context"
	"errors"
	"time"
)

// WriteTimeout is how long a write can take before the disk counts as hung.
const WriteTimeout = 10 * time.Second

// ErrHung means that a write has not returned in time. It may still succeed.
var ErrHung = errors.New("the disk does not respond")

// Saver runs a component's writes one at a time, and lets its callers give up on them. A write cannot be canceled, and
// on a network file system it can block for good. So it has its own goroutine, and a hung disk holds only that one.
type Saver struct {
	running chan struct{} // has capacity 1, and holds a value during a write
}

// NewSaver returns a Saver that is safe for concurrent use.
func NewSaver() Saver { return Saver{running: make(chan struct{}, 1)} }

// Save waits for the write in progress, calls write, and returns its error. It returns [ErrHung] when ctx is done, and
// after [WriteTimeout] at the latest.
func (s Saver) Save(ctx context.Context, write func() error) error {
	ctx, cancel := context.WithTimeout(ctx, WriteTimeout)
	defer cancel()

	result := make(chan error, 1)
	select {
	case s.running <- struct{}{}:
		go func() {
			defer func() { <-s.running }()
			result <- write()
		}()
	case <-ctx.Done():
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ErrHung
	}
}
