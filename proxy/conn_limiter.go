package proxy

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

var (
	errTooManyWaiting  = errors.New("all connections are in use and the queue is full")
	errTooManyOfClient = errors.New("connections.max_per_client is reached")
	errAcquireTimeout  = errors.New("timed out waiting for a free connection")
)

// connLimiter limits the connections to a backend. When all are in use, further requests wait in
// a queue of the same size.
type connLimiter struct {
	clients *budget.Budget // so that one client with slow requests cannot use all connections
	limit   atomic.Int32
	inUse   atomic.Int32

	numWaiting atomic.Int32 // length of waiters
	mu         sync.Mutex
	waiters    []chan struct{} // closed when a connection was acquired for the waiter
}

// resize changes the limits. Connections in use are not affected.
func (c *connLimiter) resize(settings ConnectionsConfig) {
	c.clients.SetLimit(budget.Limit{PerClient: settings.maxPerClient()})
	c.limit.Store(int32(settings.Max))
	c.wakeWaiters()
}

func (c *connLimiter) isFull() bool { return c.inUse.Load() >= c.limit.Load() }

func (c *connLimiter) tryAcquire() bool {
	for {
		n := c.inUse.Load()
		if n >= c.limit.Load() {
			return false
		}
		if c.inUse.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// acquire reserves a connection for a client. It waits up to the given time for a free one. If it
// returns nil, the caller must call release.
func (c *connLimiter) acquire(ctx context.Context, client netip.Addr, wait time.Duration) error {
	if c.clients.Acquire(client, 1) != nil {
		return errTooManyOfClient
	}
	err := c.acquireFree(ctx, wait)
	if err != nil {
		c.clients.Release(client, 1)
	}
	return err
}

func (c *connLimiter) acquireFree(ctx context.Context, wait time.Duration) error {
	if c.tryAcquire() {
		return nil
	}
	if wait <= 0 {
		return errAcquireTimeout
	}
	ready := c.enqueue()
	if ready == nil {
		return errTooManyWaiting
	}
	c.wakeWaiters() // a connection may have become free before we joined the queue
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-ready:
		return nil
	case <-timer.C:
	case <-ctx.Done():
	}
	if c.dequeue(ready) {
		return errAcquireTimeout
	}
	return nil // acquired just before the timeout
}

func (c *connLimiter) enqueue() chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiters) >= int(c.limit.Load()) {
		return nil
	}
	ready := make(chan struct{})
	c.waiters = append(c.waiters, ready)
	c.numWaiting.Store(int32(len(c.waiters)))
	return ready
}

// dequeue returns false if the connection was acquired in the meantime.
func (c *connLimiter) dequeue(ready chan struct{}) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.waiters, ready)
	if i >= 0 {
		c.waiters = slices.Delete(c.waiters, i, i+1)
		c.numWaiting.Store(int32(len(c.waiters)))
	}
	return i >= 0
}

func (c *connLimiter) release(client netip.Addr) {
	c.clients.Release(client, 1)
	c.inUse.Add(-1)
	if c.numWaiting.Load() > 0 {
		c.wakeWaiters()
	}
}

func (c *connLimiter) wakeWaiters() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.waiters) > 0 && c.tryAcquire() {
		close(c.waiters[0])
		c.waiters = slices.Delete(c.waiters, 0, 1)
	}
	c.numWaiting.Store(int32(len(c.waiters)))
}

// countOpenResponse returns the function to call at the end of a response whose body is still to come. WebSockets and event streams stay
// open without work for the backend, so they no longer count as connections to it; server.max_in_flight_per_client bounds them.
// The response to a POST request, or one with a cost, is work, such as that of a language model.
func (b *backend) countOpenResponse(ex *Exchange) (release func()) {
	client := ex.Client.LimitAddr
	staysOpen := ex.Response.StatusCode() == fasthttp.StatusSwitchingProtocols || bytes.HasPrefix(ex.Response.Header.ContentType(), []byte("text/event-stream"))
	if !ex.outbound.Header.IsGet() || ex.OnBody != nil || !staysOpen {
		return func() { b.conns.release(client) }
	}
	b.conns.release(client)
	return func() {}
}
