package server

import (
	"net"
	"time"
)

const (
	// parkAfter is how long a keep-alive connection must be idle before it is parked, which releases its buffers (see
	// [Conn]). Busy clients send their next request sooner, so they are never parked.
	parkAfter = time.Second

	// firstRequestGrace is how long a shutdown waits for the first request of a new connection, as in net/http.
	firstRequestGrace = 5 * time.Second

	// evictionSample is how many idle connections evictIdleConn looks at. It closes the one among them that has been
	// idle longest.
	evictionSample = 64
)

// The values of Conn.phase.
const (
	fresh       int32 = iota // the header of the first request is not complete
	busy                     // a request is in progress, or the connection is parked or speaks HTTP/2
	idle                     // the session waits for the next request
	interrupted              // a shutdown has found the connection fresh or idle
)

// park starts a goroutine that waits for the next request on an idle connection, without holding any buffers. During a
// shutdown, that closes the connection instead.
func (l *listener) park(conn *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	_ = conn.SetReadDeadline(conn.idleDeadline) // if the connection is closed, Read fails too
	if l.closingIdle.Load() {
		interruptRead(conn)
	}

	l.parked[conn] = struct{}{}
	go l.unpark(conn) // returns at the latest when closeAll closes the connection
}

// unpark waits for the first byte of the next request, and serves the connection again. It closes the connection if
// the read fails or times out.
func (l *listener) unpark(conn *Conn) {
	n, err := conn.Conn.Read(conn.firstByte[:])
	conn.peeked = conn.firstByte[:n]
	conn.turn.hasOnlyFirstByte = conn.records == nil // TLS has read a whole record

	l.mu.Lock()
	delete(l.parked, conn)
	l.mu.Unlock()

	if n == 0 || err != nil {
		_ = conn.Close()
		return
	}
	l.serveConn(conn)
}

// closeIdle makes the connections without a request close, and the others after their response. It is called again and
// again during a shutdown.
func (l *listener) closeIdle() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.closingIdle.Store(true)
	for conn := range l.open {
		_, isParked := l.parked[conn]
		isIdle := conn.phase.CompareAndSwap(idle, interrupted)
		isLate := conn.Age() > firstRequestGrace && conn.phase.CompareAndSwap(fresh, interrupted)

		if isParked || isIdle || isLate {
			interruptRead(conn)
		}
	}
}

// markBusy makes a shutdown wait for the request whose read has just ended with readErr. It returns readErr, or
// net.ErrClosed if closeIdle has interrupted the read.
func (c *Conn) markBusy(readErr error) error {
	if c.phase.Swap(busy) != interrupted {
		return readErr
	}
	if readErr != nil {
		return net.ErrClosed
	}

	// The request had arrived, and was queued. The lock makes this deadline replace the one from closeIdle.
	c.listener.mu.Lock()
	defer c.listener.mu.Unlock()
	c.startReadTimeout()
	return nil
}

// evictIdleConn closes a connection that has been idle for a long time. It returns false if none is idle.
func (l *listener) evictIdleConn() bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	// Find the oldest in a sample of the parked connections.
	var oldest *Conn
	compared := 0
	for conn := range l.parked {
		if oldest == nil || conn.idleDeadline.Before(oldest.idleDeadline) {
			oldest = conn
		}
		compared++
		if compared == evictionSample {
			break
		}
	}

	// Prefer an HTTP/2 connection that has been idle for even longer, which means that its idle timeout expires sooner.
	// If no connection is parked, the deadline stays zero, and any idle HTTP/2 connection will do.
	var deadline time.Time
	if oldest != nil {
		deadline = oldest.idleDeadline
	}
	if l.closeIdleHTTP2(deadline) {
		return true
	}

	if oldest == nil {
		return false
	}
	delete(l.parked, oldest)
	interruptRead(oldest) // unpark then closes the connection
	return true
}

// interruptRead makes a pending read return at once, by setting a deadline in the past.
func interruptRead(conn *Conn) { _ = conn.SetReadDeadline(time.Unix(1, 0)) }
