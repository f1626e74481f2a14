package server

import (
	"net/netip"
	"runtime"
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
