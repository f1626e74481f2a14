package redisclient

import (
	"context"
	"errors"
	"net"
	"os"
	"time"
)

// A node that is short of CPU sends its calls and reads their replies late. That is no failure of Redis, and any client
// can cause it. So a wait for a reply goes on after its timeout while the node is behind, see [Health.Await] and
// [patientConn]. The deadline of a whole call or dial is set once, and allows for the lag at that time.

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

// WithTimeout is like [context.WithTimeout], but adds up to 3 s if this node is behind now.
func (c *Client) WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, timeout, c.lag)
}

// withTimeout implements [Client.WithTimeout].
func withTimeout(ctx context.Context, timeout time.Duration, lag LagFunc) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout+extensionFor(lag()))
}

// patientConn is a connection whose read deadline is extended while this node is behind.
//
// A read timeout that always included maxPatience would be simpler. But go-redis waits three times for a sentinel that
// hangs, so a failover would then take 9 s longer (TestClientLeavesHungSentinel).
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
