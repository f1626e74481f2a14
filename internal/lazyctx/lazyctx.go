// Package lazyctx provides a cancelable context that costs little until somebody waits for it.
//
// Each request needs a context, so that a client's disconnect can close the upstream's connection. With package
// context, that takes seven allocations, among them a channel and a map. But most requests only call Err, and register
// one function. So this context has room for one function, and creates a standard context only for anything else.
package lazyctx

import (
	"context"
	"sync"
	"time"
)

// WithCancel is like [context.WithCancel], but takes only the values of parent, as [context.WithoutCancel] does.
func WithCancel(parent context.Context) (context.Context, context.CancelFunc) {
	c := &lazyContext{parent: parent}
	return c, c.cancel
}

type lazyContext struct {
	parent context.Context

	mu             sync.Mutex // guards the fields below
	isCanceled     bool
	onCancel       func()          // see [AfterFunc]
	standard       context.Context // is nil until Done is called
	cancelStandard context.CancelFunc
}

// Deadline implements [context.Context].
func (c *lazyContext) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done implements [context.Context].
func (c *lazyContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.standard == nil {
		c.standard, c.cancelStandard = context.WithCancel(context.WithoutCancel(c.parent))
		if c.isCanceled {
			c.cancelStandard()
		}
	}
	return c.standard.Done()
}

// Err implements [context.Context].
func (c *lazyContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isCanceled {
		return context.Canceled
	}
	return nil
}

// Value implements [context.Context]. Package context finds the standard context through it, and attaches derived
// contexts to that. Otherwise, it would start a goroutine for each.
func (c *lazyContext) Value(key any) any {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.standard != nil {
		return c.standard.Value(key)
	}
	return c.parent.Value(key)
}

func (c *lazyContext) cancel() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.isCanceled = true
	if c.standard != nil {
		c.cancelStandard()
	}
	if c.onCancel != nil {
		go c.onCancel()
		c.onCancel = nil
	}
}

// register makes cancel call f. It returns false if that is too late, or if there is a function already.
func (c *lazyContext) register(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	hasRoom := !c.isCanceled && c.onCancel == nil
	if hasRoom {
		c.onCancel = f
	}
	return hasRoom
}

// unregister undoes register. It returns false if the function has been started.
func (c *lazyContext) unregister() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.onCancel = nil
	return !c.isCanceled
}

// Registration is a function that waits for a context, see [AfterFunc]. It is not safe for concurrent use.
type Registration struct {
	lazy *lazyContext // holds the function, or is nil
	stop func() bool  // is set if package context holds the function
}

// AfterFunc is like [context.AfterFunc]. It accepts any context.
func AfterFunc(ctx context.Context, f func()) Registration {
	if c, isLazy := ctx.(*lazyContext); isLazy && c.register(f) {
		return Registration{lazy: c}
	}
	return Registration{stop: context.AfterFunc(ctx, f)}
}

// Stop keeps the function from being called. It returns false if the function has been started or stopped already.
func (r *Registration) Stop() bool {
	registered := *r
	*r = Registration{}

	if registered.lazy != nil {
		return registered.lazy.unregister()
	}
	return registered.stop != nil && registered.stop()
}
