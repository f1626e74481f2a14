// Package deadline has helpers for contexts and time.
//
// Its tests are those of its users, such as node/server.
package deadline

import (
	"context"
	"time"
)

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Inherit returns a context that is canceled only when ctx is, but whose Deadline method returns the deadline of other
// if that is earlier. That deadline is only information: nothing is canceled when it passes. Use it for work that needs
// to know how much time a request has left, but must not be interrupted when the request is canceled.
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
