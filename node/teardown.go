package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// teardown is a stack of functions that release what a node has started. The zero value is ready to use. It is not safe
// for concurrent use.
type teardown struct {
	steps []step
}

type step struct {
	name string
	undo func(ctx context.Context) error
}

func (t *teardown) push(name string, undo func(ctx context.Context) error) {
	t.steps = append(t.steps, step{name, undo})
}

// pushFunc is like push, for a function that needs no context and cannot fail.
func (t *teardown) pushFunc(name string, undo func()) {
	t.push(name, func(context.Context) error {
		undo()
		return nil
	})
}

// run calls all functions, the last one first, and empties the stack. It continues after an error, and returns all
// errors joined.
func (t *teardown) run(ctx context.Context) error {
	var errs []error
	for _, s := range slices.Backward(t.steps) {
		if err := s.undo(ctx); err != nil {
			errs = append(errs, fmt.Errorf("cannot stop %s: %w", s.name, err))
		}
	}

	t.steps = nil
	return errors.Join(errs...)
}
