package server

import (
	"context"
	"sync"
	"sync/atomic"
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

// WatchClosely notices a disconnect sooner, until stop is called. It is for a request in a queue, because others wait
// behind it.
func (c *Conn) WatchClosely() (stop func()) {
	setLongest := func(interval time.Duration) {
		c.disconnect.mu.Lock()
		defer c.disconnect.mu.Unlock()
		c.disconnect.longest = interval
	}
	setLongest(disconnectCheckMin)
	return func() { setLongest(disconnectCheckMax) }
}

// HasDisconnected reports whether the client has disconnected. It is exact, while the context is cancelled up to half a
// second later.
func (c *Conn) HasDisconnected() bool {
	c.disconnect.mu.Lock()
	defer c.disconnect.mu.Unlock()
	return c.disconnect.aborted || !c.IsHTTP2() && peerClosed(c.socket)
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
