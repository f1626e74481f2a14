package server

import (
	"errors"
	"os"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
)

const (
	// lingerTime is how long a lingering close discards what the client still sends, and lingerPause is how long it
	// waits for more data. The values are nginx's lingering_time and lingering_timeout.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second

	// lingerTimeWhileStopping replaces lingerTime during a shutdown.
	lingerTimeWhileStopping = time.Second

	// lingerCheckInterval is how often a lingering close checks its time limits, and whether the server is full or
	// stopping.
	lingerCheckInterval = time.Second
)

// CloseWrite shuts down the writing side of the connection. The client can still send.
func (c *Conn) CloseWrite() error {
	if secure, ok := c.Conn.(*tlslimit.Conn); ok {
		return secure.CloseWrite()
	}
	return c.socket.CloseWrite()
}

// Close lets the client receive the rest of the response, and closes the connection.
//
// If the connection is closed while the client still sends, as after a 413, Close first reads the rest. An immediate
// close would reset the connection, and a client that sends everything before it reads would never see the response
// (RFC 9112 section 9.6).
func (c *Conn) Close() error {
	defer c.listener.untrack(c)

	if c.mustLinger.Load() && c.CloseWrite() == nil {
		c.linger()
	}
	c.waitUntilSent()

	setAckTimeout(c.socket, c.timed.timeout)
	return c.Conn.Close()
}

// waitUntilSent waits, under the write timeout, until the kernel has sent the rest of the response. After the close,
// only TCP_USER_TIMEOUT (setAckTimeout) would apply, and that also drops a client that keeps reading with a small
// receive window. See TestCloseWaitsForASlowClient.
func (c *Conn) waitUntilSent() {
	if c.timed.isInterrupted.Load() || !hasUnsent(c.socket) {
		return
	}
	// Do not wait at the connection limit, because new clients cannot be accepted until this connection is closed.
	if c.listener.isFull() {
		return
	}

	_ = c.CloseWrite()        // with TLS, this only sends close_notify
	_ = c.socket.CloseWrite() // sends FIN; the client's ACK of it wakes up writeRaw
	_ = c.timed.writeRaw(func(uintptr) bool { return !hasUnsent(c.socket) })
}

// linger discards what the client still sends, so that closing the socket does not reset the connection before the
// client has read the response (lingering close). It returns early if the server is at its connection limit, or is
// stopping.
func (c *Conn) linger() {
	start := time.Now()
	lastData := start

	for now := start; now.Sub(start) < lingerTime && now.Sub(lastData) < lingerPause; now = time.Now() {
		if c.listener.isFull() {
			return
		}
		if c.listener.stopping.Load() && now.Sub(start) >= lingerTimeWhileStopping {
			return
		}

		_ = c.socket.SetReadDeadline(now.Add(lingerCheckInterval))
		n, err := buffers.Copy(fairDiscard{conn: c}, c.socket)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return // the connection is closed or broken
		}
		if n > 0 {
			lastData = time.Now()
		}
	}
}
