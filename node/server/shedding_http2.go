package server

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

// How an overloaded node treats HTTP/2 requests: step 4 in shedding.go.

// countReset records that an HTTP/2 client has given up on a request. All resets of a late turn count as one.
func (c *Conn) countReset() {
	if c.turn.isLate() && !c.turn.hasReset {
		c.turn.hasReset = true
		c.listener.shed.countLate(true)
	}
}

// Read implements [net.Conn]. While clients give up, a late turn gets all that has arrived, up to maxCatchUp.
//
// crypto/tls returns one record at a time, from a buffer that can be smaller than a request. With a turn for each
// buffer, a connection would fall ever further behind its client, and the node would serve only abandoned requests.
func (c http2Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.turn.isLate() || !c.listener.shed.givingUp.hasHappened() {
		return n, err
	}

	c.turn.isCatchingUp = true
	c.turn.mustNotBlock = true
	for err == nil && n < len(b) {
		var more int
		more, err = c.Conn.Read(b[n:])
		n += more
	}
	c.turn.mustNotBlock = false
	c.turn.isBehind = n == len(b)

	if n > 0 && isTimeout(err) {
		return n, nil // if the deadline has really passed, the next read fails too
	}
	return n, err
}

// shedStream reports whether to refuse an HTTP/2 request that was just read from the connection. Of a late turn, it
// admits one: the newest of a read, because the clients of the others are closer to giving up.
func (c *Conn) shedStream(stream *h2.Stream) bool {
	shed := c.listener.shed
	if !c.turn.isLate() || !shed.givingUp.hasHappened() {
		return false
	}

	// A request from the start of a long turn has waited as long as the turn, so maxDelay applies, as for HTTP/1.1.
	// Before that, it is admitted, because the data that follows may be its body instead of newer requests.
	isTooOld := c.turn.isBehind && c.turn.delay > maxDelay
	if stream.IsNewest() && !isTooOld && !c.turn.hasStream {
		c.turn.hasStream = true
		return false
	}

	shed.streams.Inc()
	return true
}

// limitWaitingStreams bounds how many HTTP/2 requests of the connection wait at its turnstile. Otherwise, the reader
// would wait behind all of them, and notice only seconds later that the client has given up.
func (c *Conn) limitWaitingStreams() {
	if c.turnstile != nil {
		c.streamPermits = make(chan struct{}, cap(c.turnstile.permits))
	}
}

// waitForStreamTurn is [Conn.waitForTurn] for an HTTP/2 request that shedStream has admitted. It returns false instead
// if the request has waited for long behind others of the connection, while clients give up.
func (c *Conn) waitForStreamTurn() (mayStart bool) {
	if c.streamPermits == nil {
		c.waitForTurn(admittedWork)
		return true
	}

	since := acquirePermit(c.streamPermits)
	defer func() { <-c.streamPermits }()

	shed := c.listener.shed
	isLate := !since.IsZero() && time.Since(since) > targetDelay
	if isLate && shed.givingUp.hasHappened() {
		shed.streams.Inc()
		return false
	}

	c.waitForTurn(admittedWork)
	return true
}
