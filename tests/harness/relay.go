package harness

import (
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Fault is what a relay does to the connections that it forwards.
type Fault int

const (
	NoFault  Fault = iota
	Slow           // some replies are delayed by 200 ms
	Hang           // nothing is forwarded, but connections stay open
	MidReply       // some replies are cut in the middle, and the connection is closed
)

const (
	replyDelay  = 200 * time.Millisecond // of a slow reply: four times the default Redis timeout
	healDelay   = 250 * time.Millisecond // at most, until a connection notices the end of a cut
	relayBuffer = 64 << 10
)

// activeFault is a fault and the ratio of the replies that it affects.
type activeFault struct {
	fault Fault
	ratio float64
}

// Relay forwards TCP connections to a target and injects faults. It is safe for concurrent use.
type Relay struct {
	Addr    string
	target  atomic.Pointer[string]
	allowed func(clientIP string) bool // whether a new connection is forwarded
	tb      testing.TB
	active  atomic.Pointer[activeFault]
	running sync.WaitGroup

	mu    sync.Mutex // guards the rest
	ln    net.Listener
	conns map[net.Conn]struct{}
	cuts  map[string]int // number of active cuts, by client IP address
}

// StartRelay forwards connections to the target until the test ends.
func StartRelay(tb testing.TB, target string) *Relay {
	tb.Helper()
	return startRelay(tb, testutil.Ports(tb, 1)[0], target, func(string) bool { return true })
}

// startRelay listens on a port of 127.0.0.1, and serves only the clients that are allowed.
func startRelay(tb testing.TB, port int, target string, allowed func(clientIP string) bool) *Relay {
	tb.Helper()
	r := &Relay{
		tb:      tb,
		Addr:    testutil.Loopback(port),
		allowed: allowed,
		conns:   map[net.Conn]struct{}{},
		cuts:    map[string]int{},
	}
	r.SetTarget(target)
	r.SetFault(NoFault, 0)

	r.Open()
	tb.Cleanup(func() {
		r.Close()
		r.running.Wait()
	})
	return r
}

// SetFault applies a fault to a fraction of the replies, from 0 to 1. Hang affects everything.
func (r *Relay) SetFault(fault Fault, ratio float64) {
	r.active.Store(&activeFault{fault: fault, ratio: ratio})
}

// SetTarget redirects new connections, like a virtual IP address that moves to another server.
func (r *Relay) SetTarget(addr string) { r.target.Store(&addr) }

// Cut drops all traffic as a firewall does, so that senders run into their timeouts. Unlike [Hang], it also hides that
// one side has closed a connection, and heal closes the connections that have lost data. Cuts may overlap.
func (r *Relay) Cut() (heal func()) { return r.cutClient("127.0.0.1") }

// cutClient cuts the link to one client. Cuts can overlap, and the link works again when all are healed.
func (r *Relay) cutClient(ip string) (heal func()) {
	add := func(n int) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.cuts[ip] += n
	}
	add(1)
	return func() { add(-1) }
}

func (r *Relay) isCut(ip string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cuts[ip] > 0 && r.ln != nil
}

// Open accepts connections again after Close.
func (r *Relay) Open() {
	r.tb.Helper()
	ln, err := net.Listen("tcp", r.Addr)
	if err != nil {
		r.tb.Fatalf("cannot listen for a relay: %v", err)
	}

	r.mu.Lock()
	r.ln = ln
	r.mu.Unlock()

	r.running.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return // closed
			}
			r.running.Go(func() { r.forward(client) })
		}
	})
}

// Close closes the port and all connections.
func (r *Relay) Close() {
	r.mu.Lock()
	if r.ln != nil {
		r.ln.Close()
		r.ln = nil
	}
	r.mu.Unlock()
	r.closeConns()
	testutil.WaitUntilClosed(r.tb, r.Addr)
}

func (r *Relay) closeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.Close()
	}
}

// forward connects a client to the target until either side closes.
func (r *Relay) forward(client net.Conn) {
	defer client.Close()
	ip := client.RemoteAddr().(*net.TCPAddr).IP.String()
	if !r.allowed(ip) {
		return
	}

	server, err := net.Dial("tcp", *r.target.Load())
	if err != nil {
		return
	}
	defer server.Close()

	if !r.track(client, server) {
		return
	}
	defer r.untrack(client, server)

	r.running.Go(func() { r.copyChunks(ip, client, server, r.sendRequest) })
	r.copyChunks(ip, server, client, r.sendReply)
}

// track remembers connections for Close. It returns false if the relay is closed.
func (r *Relay) track(conns ...net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range conns {
		r.conns[c] = struct{}{}
	}
	return r.ln != nil
}

func (r *Relay) untrack(conns ...net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range conns {
		delete(r.conns, c)
	}
}

// copyChunks passes everything that it reads to deliver until that returns false. Then it closes
// both connections, which ends the other direction as well.
func (r *Relay) copyChunks(clientIP string, from, to net.Conn, deliver func(io.Writer, []byte) bool) {
	defer from.Close()
	defer to.Close()

	buf := make([]byte, relayBuffer)
	for {
		n, err := from.Read(buf)
		if r.isCut(clientIP) {
			for r.isCut(clientIP) {
				time.Sleep(healDelay)
			}
			return
		}
		if (n > 0 && !deliver(to, buf[:n])) || err != nil {
			return
		}
	}
}

// sendRequest passes a chunk on to the server, unless a fault drops it. It reports whether the connection goes on.
func (r *Relay) sendRequest(server io.Writer, chunk []byte) bool {
	if r.active.Load().fault == Hang {
		return true
	}
	_, err := server.Write(chunk)
	return err == nil
}

// sendReply passes a chunk on to the client, as far as the fault allows. It reports whether the connection goes on.
func (r *Relay) sendReply(client io.Writer, chunk []byte) bool {
	active := r.active.Load()
	hit := rand.Float64() < active.ratio
	switch {
	case active.fault == Hang:
		return true
	case active.fault == Slow && hit:
		time.Sleep(replyDelay)
	case active.fault == MidReply && hit:
		_, _ = client.Write(chunk[:len(chunk)/2]) // the connection ends either way
		return false
	}
	_, err := client.Write(chunk)
	return err == nil
}
