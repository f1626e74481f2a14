package httpserver

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// While a request is in progress, the gateway checks whether its client is still connected. The first check
	// is after disconnectCheckMin; the interval doubles up to disconnectCheckMax.
	disconnectCheckMin = 250 * time.Millisecond
	disconnectCheckMax = 5 * time.Second
)

// Aborter is a request in progress that can be aborted.
type Aborter interface{ Abort() }

// disconnectCheck aborts the request in progress when its client has disconnected.
type disconnectCheck struct {
	byShutdown atomic.Bool // see [Conn.IsClosedByShutdown]

	mu       sync.Mutex
	request  Aborter // nil: no request is in progress
	aborted  bool    // the client has disconnected
	next     time.Time
	interval time.Duration
	longest  time.Duration // interval
}

// AbortOnDisconnect aborts a request when the client disconnects, until EndRequest.
func (c *Conn) AbortOnDisconnect(request Aborter, start time.Time) {
	c.abortOnDisconnect(request, start, disconnectCheckMax)
}

// AbortWhileWaiting does the same for a request that waits in line. It notices departures sooner, because others wait behind it.
func (c *Conn) AbortWhileWaiting(request Aborter, start time.Time) {
	c.abortOnDisconnect(request, start, disconnectCheckMin)
}

// HasDisconnected reports whether the client has disconnected. It is exact, while an [Aborter] is called up to half a second later.
func (c *Conn) HasDisconnected() bool {
	c.disconnect.mu.Lock()
	defer c.disconnect.mu.Unlock()
	return c.disconnect.aborted || !c.isStream && peerClosed(c.socket)
}

// IsClosedByShutdown reports whether [Server.Shutdown] has closed the connection while it was in use.
func (c *Conn) IsClosedByShutdown() bool {
	if stream, ok := c.Conn.(*h2.Stream); ok {
		c = stream.Conn().(http2Conn).Conn
	}
	return c.disconnect.byShutdown.Load()
}

func (c *Conn) abortOnDisconnect(request Aborter, start time.Time, longest time.Duration) {
	d := &c.disconnect
	d.mu.Lock()
	defer d.mu.Unlock()
	d.request, d.next, d.interval, d.longest = request, start.Add(disconnectCheckMin), disconnectCheckMin, longest
	if d.aborted {
		request.Abort()
	}
}

// checkDisconnect costs nothing for quick responses, and a system call now and then for slow ones.
func (c *Conn) checkDisconnect(now time.Time) {
	d := &c.disconnect
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.request == nil || now.Before(d.next) {
		return
	}
	d.interval = min(2*d.interval, d.longest)
	d.next = now.Add(d.interval)
	if peerClosed(c.socket) {
		d.next = now // again, until the request has ended
		d.request.Abort()
	}
}

func (d *disconnectCheck) abort() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.aborted = true
	if d.request != nil {
		d.request.Abort()
	}
}
