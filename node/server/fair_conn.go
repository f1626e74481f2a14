package server

import (
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// bytesPerPass is how much a connection writes between two passes of the turnstile.
const bytesPerPass = 256 << 10

// maxCatchUp is how many bytes an HTTP/2 connection may read in one turn, see [http2Conn.Read].
const maxCatchUp = 64 << 10

// maxEarlyReads is how many reads of a new connection have priority over open connections. That is enough for a TLS
// handshake and a request. Without a limit, clients that send a header byte by byte would starve all others.
const maxEarlyReads = 8

// turn is the last turn that a connection has got for reading. Only the goroutine that reads uses it.
type turn struct {
	delay time.Duration // see [workQueue.wait]

	hasOnlyFirstByte bool // [listener.unpark] has read one byte, so the next read continues it

	// These are only set if the turn is late.
	size          int  // how many bytes it has read from the socket
	hasFullBuffer bool // its last read from the socket has filled the buffer, so more has probably arrived

	// These are only set for HTTP/2, see [http2Conn.Read].
	isCatchingUp bool // the turn may have several reads from the socket
	mustNotBlock bool // a read fails if it does not belong to this turn
	isBehind     bool // the frames that were passed on are not all of this turn
	hasStream    bool // a request was admitted while clients give up
	hasReset     bool // an RST_STREAM has arrived
}

func (t *turn) begin(delay time.Duration) { *t = turn{delay: delay} }

func (t *turn) isLate() bool { return t.delay > targetDelay }

// noteRead records that a late turn has read n bytes into a buffer of this size.
func (t *turn) noteRead(n, bufferSize int) {
	t.size += n
	t.hasFullBuffer = n == bufferSize
}

// mayContinue reports whether the next read belongs to this turn, if its data has arrived.
func (t *turn) mayContinue() bool { return t.isCatchingUp && t.hasFullBuffer && t.size < maxCatchUp }

// hasInput reports whether a read would return data without waiting.
func hasInput(socket *net.TCPConn) bool { return peekAvailable(socket, make([]byte, 1)) > 0 }

// fairConn passes the turnstile of its client as it reads and writes. It sits below TLS, so that handshakes count too.
type fairConn struct {
	net.Conn

	conn    *Conn
	written atomic.Int64 // bytes since the last pass in Write

	earlyReads  int  // how many of maxEarlyReads are used
	isAbandoned bool // data was dropped, so nothing that follows it may be read
}

// Read implements [net.Conn].
func (c *fairConn) Read(b []byte) (int, error) {
	if c.isAbandoned {
		return 0, io.EOF
	}

	turn := &c.conn.turn
	continuesTurn := turn.mayContinue() && hasInput(c.conn.socket)
	if turn.mustNotBlock && !continuesTurn {
		return 0, os.ErrDeadlineExceeded // the only kind of error after which crypto/tls can read on
	}

	n, err := c.Conn.Read(b)
	if n == 0 {
		return 0, err
	}
	if continuesTurn {
		turn.noteRead(n, len(b))
		return n, err
	}

	// A new connection has waited in the backlog, and a parked one with the first byte of its request.
	priority := newWork
	var earlierDelay time.Duration
	switch {
	case turn.hasOnlyFirstByte:
		priority = admittedWork
		earlierDelay = turn.delay
	case c.conn.phase.Load() == fresh && c.earlyReads < maxEarlyReads:
		priority = admittedWork
		c.earlyReads++
	}

	turn.begin(earlierDelay + c.conn.waitForTurn(priority))
	if !turn.isLate() {
		return n, err
	}

	// What has arrived meanwhile would otherwise wait for a second turn.
	more, isSilent := readAvailable(c.conn.socket, b[n:])
	if c.conn.shedIfAbandoned(isSilent) {
		c.isAbandoned = true
		return 0, io.EOF
	}

	n += more
	turn.noteRead(n, len(b))
	return n, err
}

// Write implements [net.Conn].
func (c *fairConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if c.written.Add(int64(n)) >= bytesPerPass {
		c.written.Store(0)
		c.conn.waitForTurn(newWork)
	}
	return n, err
}

// fairDiscard is like [io.Discard], but passes the turnstile of a connection with each write.
type fairDiscard struct{ conn *Conn }

// Write implements [io.Writer].
func (d fairDiscard) Write(b []byte) (int, error) {
	d.conn.waitForTurn(newWork)
	return len(b), nil
}
