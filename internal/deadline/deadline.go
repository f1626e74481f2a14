// Package deadline has helpers for contexts and time.
package deadline

import (
	"context"
	"time"
)

// Sleep waits for d, and returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Inherit returns a context that ends with ctx only, but reports the deadline of other if that is earlier. It is for
// work that plans by the deadline of a request, and must not be interrupted when the request is cancelled.
func Inherit(ctx, other context.Context) context.Context { return inherited{ctx, other} }

type inherited struct {
	context.Context
	other context.Context
}

// Deadline implements [context.Context].
func (c inherited) Deadline() (time.Time, bool) {
	own, hasOwn := c.Context.Deadline()
	if other, hasOther := c.other.Deadline(); hasOther && (!hasOwn || other.Before(own)) {
		return other, true
	}
	return own, hasOwn
}
