package server

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// While a request is in progress, the gateway checks whether its client is still connected. The first check
	// is after disconnectCheckMin; the interval doubles up to disconnectCheckMax.
	disconnectCheckMin = 250 * time.Millisecond
	disconnectCheckMax = 5 * time.Second
)

// disconnectCheck cancels the context of the request in progress when its client has disconnected.
type disconnectCheck struct {
	byShutdown atomic.Bool // see [Conn.IsClosedByShutdown]

	mu       sync.Mutex
	cancel   context.CancelFunc // nil: no request is in progress
	aborted  bool               // the client has disconnected
	next     time.Time          // time of the next check
	interval time.Duration      // between two checks
	longest  time.Duration      // upper bound of interval
}

// CancelOnDisconnect calls cancel when the client disconnects or the drain ends, until EndRequest.
func (c *Conn) CancelOnDisconnect(cancel context.CancelFunc, now time.Time) {
	d := &c.disconnect
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cancel, d.next, d.interval, d.longest = cancel, now.Add(disconnectCheckMin), disconnectCheckMin, disconnectCheckMax
	if d.aborted {
		cancel()
	}
}

// WatchClosely notices a disconnect sooner, until stop is called. The request can read its body meanwhile.
func (c *Conn) WatchClosely() (stop func()) {
	setLongest := func(interval time.Duration) {
		c.disconnect.mu.Lock()
		defer c.disconnect.mu.Unlock()
		c.disconnect.longest = interval
	}
	setLongest(disconnectCheckMin)
	return func() { setLongest(disconnectCheckMax) }
}

// WatchWhileQueued notices a disconnect at once, until stop is called. Nothing may read from the connection meanwhile.
//
// In an overloaded queue, most clients give up just before their request can start. With periodic checks, each of them
// would delay the requests behind it by a round trip to Redis.
func (c *Conn) WatchWhileQueued() (stop func()) {
	socket, ok := c.timed.Conn.(syscall.Conn)
	if !ok {
		return func() {} // a stream of HTTP/2, which its connection aborts
	}
	_ = c.socket.SetReadDeadline(time.Time{})
	var watching sync.WaitGroup
	watching.Go(func() {
		// Read calls the function whenever something arrives, and consumes nothing.
		raw, err := socket.SyscallConn()
		if err == nil && raw.Read(func(uintptr) bool { return peerClosed(c.socket) }) == nil {
			c.disconnect.abort()
		}
	})
	return func() {
		endRead(c)
		watching.Wait()
		_ = c.socket.SetReadDeadline(time.Now().Add(c.listener.readTimeout)) // fasthttp may skip an unread body
	}
}

// HasDisconnected reports whether the client has disconnected. It is exact, while the context is cancelled up to half a
// second later.
func (c *Conn) HasDisconnected() bool {
	c.disconnect.mu.Lock()
	defer c.disconnect.mu.Unlock()
	return c.disconnect.aborted || (!c.IsHTTP2() && peerClosed(c.socket))
}

// IsClosedByShutdown reports whether [Server.Shutdown] has closed the connection while it was in use.
func (c *Conn) IsClosedByShutdown() bool { return c.carrier().disconnect.byShutdown.Load() }

// checkDisconnect cancels the request if a check is due and the client is gone. It costs nothing for quick responses,
// and a system call now and then for slow ones.
func (c *Conn) checkDisconnect(now time.Time) {
	d := &c.disconnect
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cancel == nil || now.Before(d.next) {
		return
	}
	d.interval = min(2*d.interval, d.longest)
	d.next = now.Add(d.interval)
	if peerClosed(c.socket) {
		d.cancel()
	}
}

func (d *disconnectCheck) abort() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.aborted = true
	if d.cancel != nil {
		d.cancel()
	}
}
