package server

import (
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync/atomic"
	"time"
)

// turnstile keeps one client address from filling the run queue of Go's scheduler.
//
// The scheduler shares the CPU between goroutines, and has no priorities. So a client with 2,000 busy connections would
// get 2,000 shares, and other clients and the replies of Redis would wait behind all of them. With the turnstile, only
// a few of its goroutines at a time enter the run queue with new work. The others sleep. That is fair queuing by
// address, and it refuses nothing: on a node with free CPU, the run queue is empty, and passing takes no time.
//
// New work follows each read from the socket, and each 256 KiB that are written to it. So does each request that has
// shared its read with others: a pipelined request or an HTTP/2 stream.
type turnstile struct {
	client  netip.Addr    // see [Options.LimitAddr]
	permits chan struct{} // a semaphore with one permit for each core, so that a single client can use them all
	conns   int           // how many connections use the turnstile; the mutex of the listener guards it
}

// waitForTurn blocks until new work of the connection may start. It waits for the client's earlier work to pass the
// turnstile, for the node's [workQueue], and for the goroutines that are ready to run. It returns the delay from
// [workQueue.wait].
func (c *Conn) waitForTurn(p priority) (delay time.Duration) {
	t := c.turnstile
	if t == nil {
		return c.listener.queue.wait(p, time.Time{})
	}

	since := acquirePermit(t.permits)
	delay = c.listener.queue.wait(p, since)
	runtime.Gosched()
	<-t.permits
	return delay
}

// acquirePermit takes a permit from a semaphore. It returns since when it has waited, or zero if a permit was free.
func acquirePermit(permits chan<- struct{}) (since time.Time) {
	select {
	case permits <- struct{}{}:
	default:
		since = time.Now()
		permits <- struct{}{}
	}
	return since
}

// joinTurnstile gives an open connection the turnstile of its client. A trusted proxy has none, because the bytes on
// its connections are from many clients.
func (l *listener) joinTurnstile(conn *Conn) {
	client := l.limits.addr(conn.ip)

	l.mu.Lock()
	defer l.mu.Unlock()

	if _, isOpen := l.open[conn]; !isOpen || !client.IsValid() {
		return
	}

	t := l.turnstiles[client]
	if t == nil {
		t = &turnstile{client: client, permits: make(chan struct{}, runtime.GOMAXPROCS(0))}
		l.turnstiles[client] = t
	}
	t.conns++
	conn.turnstile = t
}

// leaveTurnstileLocked undoes joinTurnstile. It deletes the turnstile with the last connection of its client.
func (l *listener) leaveTurnstileLocked(conn *Conn) {
	t := conn.turnstile
	if t == nil {
		return
	}

	t.conns--
	if t.conns == 0 {
		delete(l.turnstiles, t.client)
	}
}

// bytesPerPass is how much a connection writes between two passes of the turnstile.
const bytesPerPass = 256 << 10

// maxEarlyReads is how many reads of a new connection have priority over open connections. That is enough for a TLS
// handshake and a request. Without a limit, clients that send a header byte by byte would starve all others.
const maxEarlyReads = 8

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
	if turn.isCatchingUp && !continuesTurn {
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
