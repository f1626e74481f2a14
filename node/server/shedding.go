package server

import (
	"cmp"
	"math"
	"math/bits"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

// Load shedding. A refusal costs a large part of what a request costs, so a node cannot refuse four of five requests
// and still serve its capacity. It leaves the excess with the kernel instead, which drops it for free:
//
//  1. While new work waits in the [workQueue], the ports accept connections more slowly (backpressure).
//  2. While the node is overloaded, it closes a connection unread if the client has left, and shortens the backlog.
//  3. Connections that are open already can hold more requests than the node can serve in time. Once clients give up,
//     it refuses what has waited for maxDelay, and closes the connection.
//  4. HTTP/2 needs no new connections for more requests. Once clients give up, the node serves one stream of each late
//     turn, as it would for HTTP/1.1, and refuses the others.
//
// As in CoDel (RFC 8289), a queue that empties has only absorbed a burst, however long it was. Overload is a standing
// queue: one that has not been empty for overloadTime.
const (
	// targetDelay is how long new work may wait. It is well above the pauses of a CPU quota, which last up to 100 ms.
	targetDelay = 250 * time.Millisecond
	// maxDelay is how long a request may wait while clients give up.
	maxDelay = time.Second

	// overloadTime is how long a queue must stand before the node is overloaded. One step of the queue counts for at
	// most maxStepTime, so that a pause of the process is no overload.
	overloadTime = time.Second
	maxStepTime  = 200 * time.Millisecond

	// recentTime is how long a [recentEvent] is remembered.
	recentTime = 5 * time.Second

	// minAbandoned is how many of the last 64 late reads and connections must be abandoned, for clients to count as
	// giving up. Some always are, such as a TCP health check, or the last bytes of a TLS connection.
	minAbandoned = 8

	// acceptBatch is how many connections a port accepts before it lets them read.
	acceptBatch = 16

	// minCrowd is how many pieces of work must wait, for each core, before a port waits too. An address has at most one
	// for each core (see [turnstile]), so a flood from a few addresses does not keep others from connecting.
	minCrowd = 8

	// minClients is from how many addresses the last 2*minClients late connections must come, for a backlog to stand.
	minClients = 8

	// shortBacklog is the backlog of an overloaded port. In a long one, all clients would wait until they give up.
	shortBacklog = 128
	// fullBacklog stands for the longest that the system allows.
	fullBacklog = math.MaxInt32
)

// saturation measures for how long a queue has been standing. The zero value means an empty queue.
type saturation struct {
	total    time.Duration
	lastStep time.Time
}

// extend records that the queue still stands after a step.
func (s *saturation) extend(now time.Time) {
	if !s.lastStep.IsZero() {
		s.total += min(now.Sub(s.lastStep), maxStepTime)
	}
	s.lastStep = now
}

func (s *saturation) isOverload() bool { return s.total >= overloadTime }

// recentEvent remembers whether something has happened within recentTime.
type recentEvent struct{ last atomic.Pointer[time.Time] }

func (e *recentEvent) note() { e.last.Store(new(time.Now())) }

func (e *recentEvent) hasHappened() bool {
	last := e.last.Load()
	return last != nil && time.Since(*last) < recentTime
}

// shedStats record what an overloaded node drops.
type shedStats struct {
	log zerolog.Logger

	abandoned   prometheus.Counter // connections whose client had left
	connections prometheus.Counter // refused connections from the backlog
	requests    prometheus.Counter // refused HTTP/1.1 requests
	streams     prometheus.Counter // refused HTTP/2 requests

	overload recentEvent
	givingUp recentEvent // see minAbandoned

	mu       sync.Mutex // guards lateWork
	lateWork uint64     // a bit for each of the last late reads and connections: 1 if it was abandoned
}

func newShedStats(log zerolog.Logger, registry prometheus.Registerer) *shedStats {
	shed := metric.CounterVec(registry, "gateway_shed_total",
		"Connections and requests that were dropped unprocessed, because the node was overloaded.", "kind")
	stats := &shedStats{
		log:         log,
		abandoned:   shed.WithLabelValues("abandoned_connection"),
		connections: shed.WithLabelValues("connection"),
		requests:    shed.WithLabelValues("http1_request"),
		streams:     shed.WithLabelValues("http2_stream"),
	}

	metric.BoolFunc(registry, "gateway_overloaded",
		"1 if the node has had more requests than its CPU can handle within the last five seconds.",
		stats.overload.hasHappened)
	return stats
}

// countLate records a read, connection or stream that has waited for over targetDelay on an overloaded node.
func (s *shedStats) countLate(isAbandoned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.overload.hasHappened() {
		s.log.Warn().Msg("node is overloaded, shedding load")
	}
	s.overload.note()

	s.lateWork <<= 1
	if isAbandoned {
		s.lateWork |= 1
	}

	if bits.OnesCount64(s.lateWork) >= minAbandoned {
		s.givingUp.note()
		s.lateWork = 0 // or the next overload would begin with these
	}
}

// isTooLate reports whether to refuse work that has waited for this long on an overloaded node. As long as the clients
// are patient, as when the node catches up after a pause, each gets its response.
func (s *shedStats) isTooLate(delay time.Duration) bool {
	return delay > maxDelay && s.givingUp.hasHappened()
}

// IsOverloaded reports whether the server has shed load within the last five seconds.
func (s *Server) IsOverloaded() bool { return s.listener.shed.overload.hasHappened() }

// backlog is the state of the kernel's queue of connections for one port. Only the port's goroutine uses it.
type backlog struct {
	saturation  saturation // for how long the connections of many clients have all waited for over targetDelay
	lateClients recentClients
	isShort     bool
	isHeld      bool // the node has enough work without new connections, see [port.waitForCPU]
	batch       int  // connections that were accepted since the port last let them read
}

// recentClients holds the clients of the last connections, see [listener.peekClient].
type recentClients [2 * minClients]netip.Addr

func (r *recentClients) add(client netip.Addr) {
	copy(r[1:], r[:])
	r[0] = client
}

// areMany reports whether there are at least minClients. Each connection of a trusted proxy counts as another client.
func (r *recentClients) areMany() bool {
	clients := 0
	for i, client := range r {
		if !client.IsValid() || !slices.Contains(r[:i], client) {
			clients++
		}
	}
	return clients >= minClients
}

// peekClient returns the [Options.LimitAddr] of the client of an accepted socket. It consumes no data.
func (l *listener) peekClient(socket *net.TCPConn) netip.Addr {
	ip := remoteIP(socket)
	if l.acceptsProxyHeader != nil && l.acceptsProxyHeader(ip) {
		// A bug in a parser must not stop the node.
		_ = panics.Catch(&l.log, "", func() error {
			ip = cmp.Or(peekProxiedClient(socket), ip)
			return nil
		})
	}
	return l.limits.addr(ip)
}

// shedConn closes a socket that has waited in the backlog, if the port is overloaded and the client has left or is
// about to. It also adjusts the length of the backlog.
func (p *port) shedConn(socket *net.TCPConn, waited time.Duration) (isClosed bool) {
	b := &p.backlog
	isLate := waited > targetDelay
	if isLate {
		b.lateClients.add(p.listener.peekClient(socket))
	}

	// A flood from a few addresses is no overload. It would fill a short backlog, and so keep all others out.
	if isLate && b.lateClients.areMany() {
		b.saturation.extend(time.Now())
	} else {
		b.saturation = saturation{}
	}

	// While clients give up, an empty backlog does not mean that the burst is over, and a long one would fill at once.
	shed := p.listener.shed
	isOverloaded := b.saturation.isOverload()
	switch {
	case isOverloaded:
		p.shortenBacklog()
	case b.isShort && !shed.givingUp.hasHappened() && !hasPendingConn(p.TCPListener):
		b.isShort = false
		setBacklog(p.TCPListener, fullBacklog)
	}

	if !isOverloaded {
		return false
	}

	isAbandoned := peerClosed(socket)
	shed.countLate(isAbandoned)

	// A client that has waited for maxDelay would probably leave before its response, after a costly TLS handshake.
	isTooLate := shed.isTooLate(waited)
	if !isAbandoned && !isTooLate {
		return false
	}
	if isAbandoned {
		shed.abandoned.Inc()
	} else {
		shed.connections.Inc()
	}

	// Thousands can have entered the backlog before it was shortened. Looking at each would take seconds. Even
	// closing them takes CPU from requests, so that waits until the port needs the connections behind them.
	if isTooLate && !p.backlog.isHeld {
		shed.connections.Add(float64(trimBacklog(p.TCPListener, shortBacklog)))
	}

	_ = socket.Close()
	return true
}

func (p *port) shortenBacklog() {
	if !p.backlog.isShort {
		p.backlog.isShort = true
		setBacklog(p.TCPListener, shortBacklog)
	}
}

// waitForCPU holds the port back before it accepts a connection, as far as the node is behind.
func (p *port) waitForCPU() {
	// The backlog no longer grows, and emptying it slowly would use up the drain timeout.
	if p.listener.stopping.Load() {
		return
	}

	queue := p.listener.queue
	crowd := minCrowd * queue.cores

	// The node has enough work. One connection for each pass through the queue keeps it open to new clients.
	state := queue.state()
	p.backlog.isHeld = state.length >= crowd && state.delay > targetDelay
	if p.backlog.isHeld {
		// At this pace, shedConn would need seconds to notice the overload, and the backlog would fill meanwhile.
		if state.isOverloaded {
			p.shortenBacklog()
		}

		queue.wait(newWork, time.Time{})
		return
	}

	// Otherwise, accept a batch in each round. A port that ran ahead would take thousands of TLS handshakes before the
	// delay shows them.
	p.backlog.batch++
	if p.backlog.batch < acceptBatch {
		return
	}
	p.backlog.batch = 0

	runtime.Gosched()
	if queue.state().length >= crowd || p.backlog.saturation.isOverload() {
		queue.waitForNextRound()
	}
}

// shedIfAbandoned reports whether to drop what was read late from the connection, because its client has left. The rest
// of an HTTP/1.1 request, or the last message of a WebSocket, is never dropped. With HTTP/2, any frame may be: the
// connection then ends, which aborts its streams, so a body without END_STREAM fails.
func (c *Conn) shedIfAbandoned(isSilent bool) bool {
	isInRequest := c.session != nil && c.phase.Load() == busy
	isAbandoned := !isSilent && !isInRequest && peerClosed(c.socket)

	c.listener.shed.countLate(isAbandoned)
	if isAbandoned {
		c.listener.shed.abandoned.Inc()
	}
	return isAbandoned
}

// turn is the last turn that a connection has got for reading. Only the goroutine that reads uses it.
type turn struct {
	delay     time.Duration // see [workQueue.wait]
	hasStream bool          // it has started an HTTP/2 request while clients give up
	hasReset  bool          // it has brought an RST_STREAM

	// These are only set if the turn is late.
	size    int  // how many bytes it has read
	hasMore bool // its last read has filled the buffer, so more has probably arrived

	isCatchingUp bool // a read must fail instead of waiting, see [http2Conn.Read]
	isBehind     bool // HTTP/2 has not got all data of this turn yet

	hasOnlyFirstByte bool // [listener.unpark] has read one byte, so the next read continues it
}

func (t *turn) begin(delay time.Duration) { *t = turn{delay: delay} }

func (t *turn) isLate() bool { return t.delay > targetDelay }

// noteRead records that a late turn has read n bytes into a buffer of this size.
func (t *turn) noteRead(n, bufferSize int) {
	t.size += n
	t.hasMore = n == bufferSize
	t.hasOnlyFirstByte = false
}

// mayContinue reports whether the next read belongs to this turn, if its data has arrived. The buffer of crypto/tls can
// be smaller than a request. With a turn for each buffer, a connection would fall ever further behind its client.
func (t *turn) mayContinue() bool { return t.hasMore && t.size < bytesPerPass }

// hasInput reports whether a read would return data without waiting.
func hasInput(socket *net.TCPConn) bool { return peekAvailable(socket, make([]byte, 1)) > 0 }

// shedRequest responds with 503 if the HTTP/1.1 request that was just read has waited for too long. The caller must
// then close the connection. The handler does not run, because that would cost almost as much as serving it.
func (c *Conn) shedRequest(isHead bool) (isRefused bool) {
	if !c.listener.shed.isTooLate(c.turn.delay) {
		return false
	}

	c.listener.shed.requests.Inc()
	writeRefusal(c, "503 Service Unavailable", problem.Overloaded, isHead)
	return true
}

// countReset records that an HTTP/2 client has given up on a request. It counts once for each late read, so that one
// client cannot decide for all.
func (c *Conn) countReset() {
	if c.turn.isLate() && !c.turn.hasReset {
		c.turn.hasReset = true
		c.listener.shed.countLate(true)
	}
}

// Read implements [net.Conn]. crypto/tls returns one record at a time. In a late turn, Read returns all that have
// arrived, so that shedStream can tell which request is the newest.
func (c http2Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.turn.isLate() {
		return n, err
	}

	c.turn.isCatchingUp = true
	for err == nil && n < len(b) {
		var more int
		more, err = c.Conn.Read(b[n:])
		n += more
	}
	c.turn.isCatchingUp = false
	c.turn.isBehind = n == len(b)

	if n > 0 && isTimeout(err) {
		return n, nil // if the deadline has really passed, the next read fails too
	}
	return n, err
}

// shedStream reports whether to refuse an HTTP/2 request that was just read from the connection. Of a late turn, it
// admits one. That is the newest, because the clients of the others are closer to giving up.
func (c *Conn) shedStream(stream *h2.Stream) bool {
	shed := c.listener.shed
	if !c.turn.isLate() || !shed.givingUp.hasHappened() {
		return false
	}

	// If more data follows, the request can be as old as the turn. But that data may only be its body.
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
