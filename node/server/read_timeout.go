package server

import (
	"sync/atomic"
	"time"
)

// parkMargin is how much earlier than parkAfter a connection may be parked.
const parkMargin = parkAfter / 16

// readTimer lets most requests leave the read deadline of their connection alone, because moving it costs CPU time.
//
// A request that has arrived in one piece needs no read timeout. So the deadline for parking stays in place during
// such a request, and also serves the requests of the next parkMargin.
type readTimer struct {
	isDeferred   atomic.Bool // the next read from the socket must start the read timeout
	isForParking atomic.Bool // the deadline is still parkAt
	parkAt       time.Time
}

// SetReadDeadline implements [net.Conn].
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.readTimer.reset()
	return c.Conn.SetReadDeadline(t)
}

// SetDeadline implements [net.Conn].
func (c *Conn) SetDeadline(t time.Time) error {
	c.readTimer.reset()
	return c.Conn.SetDeadline(t)
}

func (t *readTimer) reset() {
	t.isDeferred.Store(false)
	t.isForParking.Store(false)
}

// startReadTimeout sets the deadline for reading a request.
func (c *Conn) startReadTimeout() {
	_ = c.SetReadDeadline(time.Now().Add(c.listener.timeouts().Read)) // if the connection is closed, Read fails too
}

// deferReadTimeout is like startReadTimeout, but takes effect only if the request needs another read.
func (c *Conn) deferReadTimeout() { c.readTimer.isDeferred.Store(true) }

// startIdleTimeout sets the deadline for the next request to begin. The socket gets a deadline of at most parkAfter, so
// that the session wakes up to park the connection.
func (c *Conn) startIdleTimeout() {
	timer := &c.readTimer
	timer.isDeferred.Store(false)

	now := time.Now()
	timeout := c.listener.timeouts().Idle
	c.idleDeadline = now.Add(timeout)

	wait := min(timeout, parkAfter)
	timeLeft := timer.parkAt.Sub(now)
	if timer.isForParking.Load() && wait-parkMargin <= timeLeft && timeLeft <= wait {
		return
	}

	timer.parkAt = now.Add(wait)
	_ = c.SetReadDeadline(timer.parkAt) // if the connection is closed, Read fails too
	timer.isForParking.Store(true)
}
