package server

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Load shedding. A refusal costs a large part of what a request costs, so a node cannot refuse four of five requests
// and still serve its capacity. It leaves the excess with the kernel instead, which drops it for free:
//
//  1. While new work waits in the [workQueue], the ports accept connections more slowly (backpressure).
//  2. While the node is overloaded, it closes a connection unread if the client has left, and shortens the backlog.
//  3. Connections that are open already can hold more requests than the node can serve in time. Once clients give up,
//     it refuses what has waited for maxDelay, and closes the connection.
//  4. HTTP/2 needs no new connections for more requests. Once clients give up, the node serves one stream of each late
//     turn, as it would for HTTP/1.1, and refuses the others. It also refuses what waits behind earlier streams.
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

// shedIfAbandoned reports whether to drop what was read late from the connection, because its client has left. The rest
// of an HTTP/1.1 request, or the last message of a WebSocket, is never dropped. With HTTP/2, any frame may be: the
// connection then ends, which aborts its streams, so a body without END_STREAM fails.
//
// isSilent is from [readAvailable], and saves a system call.
func (c *Conn) shedIfAbandoned(isSilent bool) bool {
	isInRequest := c.session != nil && c.phase.Load() == busy
	isAbandoned := !isSilent && !isInRequest && peerClosed(c.socket)

	c.listener.shed.countLate(isAbandoned)
	if isAbandoned {
		c.listener.shed.abandoned.Inc()
	}
	return isAbandoned
}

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
