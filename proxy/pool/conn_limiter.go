package pool

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

var (
	errQueueFull      = errors.New("all connections are in use and the queue is full")
	errAcquireTimeout = errors.New("timed out waiting for a free connection")
)

// ConnLimiter limits the connections to a backend. When all are in use, further requests wait in a FIFO queue of the
// same size.
type ConnLimiter struct {
	clients *budget.Budget // keeps one client with slow requests from using all connections

	// mu is held for all changes to the fields below. The atomic ones can be read without it.
	mu      sync.Mutex
	config  atomic.Pointer[ConnectionsConfig]
	inUse   atomic.Int64
	waiters []chan struct{} // a waiter's channel is closed once a connection is reserved for it
}

// NewConnLimiter returns a limiter with the given limits. It registers the metric for requests that exceed
// connections.max_per_client with r, which may be nil.
func NewConnLimiter(config ConnectionsConfig, r prometheus.Registerer) *ConnLimiter {
	c := &ConnLimiter{clients: budget.New("connections.max_per_client", budget.Limit{}, r)}
	c.configure(config)
	return c
}

// configure changes the limits. Connections in use are not affected.
func (c *ConnLimiter) configure(config ConnectionsConfig) {
	config.MaxPerClient = cmp.Or(config.MaxPerClient, budget.Quarter(config.Max).PerClient)
	c.clients.SetLimit(budget.Limit{PerClient: config.MaxPerClient})

	c.mu.Lock()
	defer c.mu.Unlock()

	c.config.Store(&config)
	c.wakeWaitersLocked()
}

// Config returns the current limits. Its MaxPerClient is never 0.
func (c *ConnLimiter) Config() ConnectionsConfig { return *c.config.Load() }

// InUse returns the number of connections that are reserved.
func (c *ConnLimiter) InUse() int { return int(c.inUse.Load()) }

// IsFull reports whether Acquire would have to wait.
func (c *ConnLimiter) IsFull() bool { return c.InUse() >= c.Config().Max }

// Acquire reserves a connection for a client. If none is free, it waits for timeLeft or connections.wait_ms, whichever
// is shorter. It returns [budget.ErrPerClient] if the client already has its share of the connections.
// If err is nil, the caller must call Release.
func (c *ConnLimiter) Acquire(
	ctx context.Context, client netip.Addr, timeLeft time.Duration,
) (waited time.Duration, err error) {
	if err := c.clients.Acquire(client, 1); err != nil {
		return 0, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.IsFull() {
		c.inUse.Add(1)
		return 0, nil
	}

	start := time.Now()
	maxWait := time.Duration(c.Config().WaitMS) * time.Millisecond
	err = c.waitLocked(ctx, min(timeLeft, maxWait))
	if err != nil {
		c.clients.Release(client, 1)
	}
	return time.Since(start), err
}

// waitLocked joins the queue, and returns nil once a connection is reserved. It unlocks mu while it waits.
func (c *ConnLimiter) waitLocked(ctx context.Context, wait time.Duration) error {
	if wait <= 0 {
		return errAcquireTimeout
	}
	if len(c.waiters) >= c.Config().Max {
		return errQueueFull
	}

	ready := make(chan struct{})
	c.waiters = append(c.waiters, ready)

	c.mu.Unlock()
	select {
	case <-ready:
	case <-time.After(wait):
	case <-ctx.Done():
	}
	c.mu.Lock()

	// Release may have reserved a connection for this waiter just as the wait timed out, so it does not matter which
	// case of the select has fired. Check the queue instead: a waiter is removed from it when it gets a connection.
	if i := slices.Index(c.waiters, ready); i >= 0 {
		c.waiters = slices.Delete(c.waiters, i, i+1)
		return errAcquireTimeout
	}
	return nil
}

// Release returns the connection that Acquire has reserved.
func (c *ConnLimiter) Release(client netip.Addr) {
	c.clients.Release(client, 1)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.inUse.Add(-1)
	c.wakeWaitersLocked()
}

// wakeWaitersLocked reserves the free connections for the requests that have waited longest.
func (c *ConnLimiter) wakeWaitersLocked() {
	for len(c.waiters) > 0 && !c.IsFull() {
		c.inUse.Add(1)
		close(c.waiters[0])
		c.waiters = c.waiters[1:]
	}
}
