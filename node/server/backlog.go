package server

import (
	"cmp"
	"math"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
)

// How an overloaded port accepts connections: steps 1 and 2 in shedding.go.
const (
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

// backlog is the state of the kernel's queue of connections for one port. Only the port's goroutine uses it.
type backlog struct {
	saturation  saturation // for how long the connections of many clients have all waited for over targetDelay
	lateClients recentClients
	isShort     bool
	batch       int // connections that were accepted since the port last let them read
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

	// Thousands can have entered the backlog before it was shortened. Looking at each would take seconds.
	if isTooLate {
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

	// The node has enough work. One connection for each pass through the queue still lets patient clients in.
	if state := queue.state(); state.length >= crowd && state.delay > targetDelay {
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
