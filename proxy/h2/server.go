package h2

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/workers"
)

// Preface is the first thing that a client sends (RFC 9113 section 3.4).
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

const (
	// maxStreams is how many requests a connection can have at the same time.
	maxStreams = 100
	// goAwayPause is the time between the two GOAWAY frames of a graceful shutdown: the first announces it, and the
	// second stops new streams.
	goAwayPause = 100 * time.Millisecond
)

// Server serves the HTTP/2 connections of one port.
type Server struct {
	// Handler responds to a request. It may run for many streams of a connection at the same time.
	Handler func(*Stream, *fasthttp.RequestCtx)
	// Admit decides whether a request gets a goroutine and its Handler. If not, the stream is reset with
	// REFUSED_STREAM, which tells the client that it can safely retry. Admit runs in the reader of the connection, and
	// must not block. If it is nil, all requests are admitted.
	Admit func(*Stream) bool
	// Limits returns the limits for a new connection.
	Limits func() Limits
	// MaxStreams returns how many streams all connections can have together. Further streams are rejected before their
	// bodies take memory. If it is nil, there is no limit.
	MaxStreams func() int
	// ClientOf returns the client that has sent a request, if the peer is a trusted proxy. Otherwise it returns an
	// invalid address. If it is nil, no peer is treated as a proxy.
	ClientOf func(net.Conn, *fasthttp.RequestHeader) netip.Addr
	// OnReset is called when a client resets a stream, even one that has ended. It runs in the reader of the
	// connection, and must not block. It can be nil.
	OnReset func(net.Conn)
	// Log receives reports of panics.
	Log zerolog.Logger

	workers *workers.Pool[*Stream] // set with conns
	streams atomic.Int64           // open streams on all connections

	mu       sync.Mutex // guards the fields below
	conns    map[*serverConn]struct{}
	draining bool
}

// ServeConn serves HTTP/2 on nc until the connection fails, times out or is closed, and then closes nc. It returns nil
// if the peer has closed the connection or has timed out.
//
// client is the peer's address. When the flow-control window of a request body grows, the memory counts toward that
// address's share of [Limits.Windows]. If the peer is a trusted proxy, the address from ClientOf is used instead.
func (s *Server) ServeConn(nc net.Conn, client netip.Addr) error {
	limits := s.Limits()
	c := &serverConn{
		server: s,
		fields: requestFields{maxSize: limits.MaxHeaderBytes},
		direct: floodGuard{addr: client},
	}
	c.conn = newConn(nc, limits, c.fields.add)
	c.appendSettings(settingMaxStreams, maxStreams) // must precede a GOAWAY

	s.mu.Lock()
	if s.draining {
		c.drain()
	}
	if s.conns == nil {
		s.conns = map[*serverConn]struct{}{}
		s.workers = workers.New((*Stream).run)
	}
	s.conns[c] = struct{}{}
	s.mu.Unlock()

	err := c.serve()
	c.terminate(err, net.ErrClosed)

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)

	if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}

// idleSample is how many idle connections CloseIdle looks at, so that it need not compare all of them.
const idleSample = 64

// CloseIdle closes one connection without streams, to make room for a new client, and reports whether it found one. It
// looks at up to idleSample idle connections, and picks the one that has been idle longest.
//
// Unless expiresBefore is zero, it only picks a connection whose idle timeout expires before that time. A caller that
// could also close an idle HTTP/1.1 connection passes that connection's idle deadline, so that the older of the two is
// closed.
func (s *Server) CloseIdle(expiresBefore time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Unless the idle timeout has changed, the connection that expires first has been idle longest.
	var oldest *serverConn
	earliestExpiry := expiresBefore
	compared := 0
	for c := range s.conns {
		c.mu.Lock()
		idleUntil := c.idleUntil
		isClosing := c.closing
		c.mu.Unlock()
		if idleUntil.IsZero() || isClosing {
			continue
		}

		if earliestExpiry.IsZero() || idleUntil.Before(earliestExpiry) {
			oldest = c
			earliestExpiry = idleUntil
		}
		compared++
		if compared == idleSample {
			break
		}
	}

	if oldest != nil {
		oldest.sendFinalGoAway()
	}
	return oldest != nil
}

// Drain sends GOAWAY on all connections, including those that arrive later. Each connection closes after its last
// request. Drain does not wait for that.
func (s *Server) Drain() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.draining = true
	for c := range s.conns {
		c.drain()
	}
}

// drain sends the graceful GOAWAY now, and the final one after goAwayPause.
func (c *serverConn) drain() {
	c.sendGracefulGoAway()
	time.AfterFunc(goAwayPause, c.sendFinalGoAway)
}
