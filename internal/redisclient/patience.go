package redisclient

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// A node that is short of CPU sends its calls and reads their replies late. That is no failure of Redis, and any client
// can cause it. So every timeout of this package is extended while the node is behind.

const (
	// patienceFactor is how many times its lag a node waits longer. A call lags at each of its steps, and behind each
	// batch that is sent before it. A fixed extension would let a lag of 6 ms excuse a Redis that takes seconds.
	patienceFactor = 50
	// maxPatience is the longest extension of a timeout. It is the price if Redis hangs while the node is behind.
	maxPatience = 3 * time.Second
	// patienceStep is the time after which an extended timeout checks again whether the node is behind.
	patienceStep = 50 * time.Millisecond
)

// LagFunc returns how late this node has lately been, because it is short of CPU. It returns 0 unless the node is
// behind, and must not block.
type LagFunc func() time.Duration

// noLag is the [LagFunc] of a node that is never behind.
func noLag() time.Duration { return 0 }

// extensionFor returns by how much a timeout is extended at this lag.
func extensionFor(lag time.Duration) time.Duration { return min(patienceFactor*lag, maxPatience) }

// patience decides for one wait whether it goes on after its timeout.
type patience struct {
	lag        LagFunc
	timedOutAt time.Time     // zero until the first call of remains
	longestLag time.Duration // since timedOutAt; the calls that have piled up take longer than the lag lasts
}

// remains reports whether a wait that has timed out goes on for another patienceStep.
func (p *patience) remains() bool {
	if p.timedOutAt.IsZero() {
		p.timedOutAt = time.Now()
	}

	lag := p.lag()
	p.longestLag = max(p.longestLag, lag)
	return lag > 0 && time.Since(p.timedOutAt) < extensionFor(p.longestLag)
}

// WithTimeout is like [context.WithTimeout], but the timeout is extended while this node is behind. So the context has
// no deadline of its own.
func (c *Client) WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, timeout, c.lag)
}

// withTimeout implements [Client.WithTimeout].
func withTimeout(parent context.Context, timeout time.Duration, lag LagFunc) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)

	timer := time.AfterFunc(timeout, func() {
		p := patience{lag: lag}
		for ctx.Err() == nil && p.remains() {
			deadline.Sleep(ctx, patienceStep)
		}
		cancel(context.DeadlineExceeded)
	})

	stop := func() {
		timer.Stop()
		cancel(context.Canceled)
	}
	return timeoutContext{Context: ctx, parent: parent}, stop
}

// timeoutContext is a context that is canceled by a timer, and then reports a timeout instead of a cancellation.
// Callers tell by that whether Redis was too slow.
type timeoutContext struct {
	context.Context

	parent context.Context
}

// Err implements [context.Context].
func (c timeoutContext) Err() error {
	err := c.Context.Err()
	if err != nil && errors.Is(context.Cause(c.Context), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// Value implements [context.Context]. It skips the embedded context, which package context would find through Value.
// A derived context would then copy its error, and not call [timeoutContext.Err].
func (c timeoutContext) Value(key any) any { return c.parent.Value(key) }

// patientConn is a connection whose read deadline is extended while this node is behind.
type patientConn struct {
	net.Conn

	lag LagFunc
}

// Read implements [net.Conn].
func (c *patientConn) Read(b []byte) (int, error) {
	p := patience{lag: c.lag}
	for {
		n, err := c.Conn.Read(b)
		hasTimedOut := n == 0 && errors.Is(err, os.ErrDeadlineExceeded)
		if !hasTimedOut || !p.remains() {
			return n, err
		}

		_ = c.SetReadDeadline(time.Now().Add(patienceStep)) // if the connection is closed, Read fails too
	}
}
