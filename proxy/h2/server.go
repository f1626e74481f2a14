package h2

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"
)

// Preface is how each connection of a client begins.
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

const (
	maxStreams = 100     // requests of a connection at the same time
	tableSize  = 4 << 10 // of header compression

	defaultWindow = 64<<10 - 1 // of streams and connections, unless a frame changes it

	// goAwayPause is the time between the announcement that a connection will end and its last request.
	goAwayPause = 100 * time.Millisecond

	// handlerIdleTime is how long a goroutine waits for the next request.
	handlerIdleTime = time.Second
)

// Server serves the HTTP/2 connections of one port.
type Server struct {
	// Handler responds to a request. It may run for many streams of a connection at the same time.
	Handler func(*Stream, *fasthttp.RequestCtx)
	Limits  Limits
	// ClientOf returns the client that has sent a request, if the connection is that of a proxy. Otherwise it returns an invalid
	// address. nil: there are no proxies.
	ClientOf func(net.Conn, *fasthttp.RequestHeader) netip.Addr
	Log      zerolog.Logger // for panics

	next chan *Stream // for goroutines that have handled another one

	mu       sync.Mutex // guards the fields below
	conns    map[*conn]struct{}
	stopping bool
	empty    chan struct{} // closed when the server is stopping and has no connections
}

// ServeConn serves a connection until it ends. It returns the error of the client, if there was one, and closes nc. client is the
// address whose part of [Limits.Windows] the requests use, unless a proxy sends them.
func (s *Server) ServeConn(nc net.Conn, client netip.Addr) error {
	c := newConn(nc, s.Limits)
	c.server, c.fields.maxSize, c.opener.addr = s, s.Limits.MaxHeaderBytes, client
	c.decodeWith(c.fields.add)
	if !s.track(c) {
		return nc.Close()
	}
	err := c.readPreface()
	if err == nil {
		err = c.run()
	}
	c.close(err)
	s.untrack(c)
	if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}

// handle lets a goroutine run the handler. One that has done so before is quicker, because its stack has grown.
func (s *Server) handle(stream *Stream) {
	select {
	case s.next <- stream:
	default:
		go s.handleAll(stream)
	}
}

// handleAll runs the handler for a stream, and for others until there are none for a while.
func (s *Server) handleAll(stream *Stream) {
	for idle := time.NewTimer(handlerIdleTime); ; idle.Reset(handlerIdleTime) {
		stream.run()
		select {
		case stream = <-s.next:
		case <-idle.C:
			return
		}
	}
}

func (s *Server) track(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return false
	}
	if s.conns == nil {
		s.conns, s.next = map[*conn]struct{}{}, make(chan *Stream)
	}
	s.conns[c] = struct{}{}
	return true
}

func (s *Server) untrack(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if s.stopping && len(s.conns) == 0 {
		close(s.empty)
	}
}

// idleSample is how many idle connections CloseIdle compares.
const idleSample = 64

// CloseIdle closes the connection that has been without a request for the longest time, of a few that it compares. It ignores those
// whose idle timeout does not end before a deadline, unless that is zero. It returns false if there is none.
func (s *Server) CloseIdle(deadline time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var oldest *conn
	compared := 0
	for c := range s.conns {
		idleUntil := c.idleDeadline()
		if idleUntil.IsZero() {
			continue
		}
		if deadline.IsZero() || idleUntil.Before(deadline) {
			oldest, deadline = c, idleUntil
		}
		if compared++; compared == idleSample {
			break
		}
	}
	if oldest != nil {
		oldest.refuseStreams()
	}
	return oldest != nil
}

// Shutdown lets all connections end when their requests have ended. It returns when that has happened, or when ctx ends.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopping, s.empty = true, make(chan struct{})
	all := make([]*conn, 0, len(s.conns))
	for c := range s.conns {
		all = append(all, c)
	}
	if len(all) == 0 {
		close(s.empty)
	}
	s.mu.Unlock()
	for _, c := range all {
		c.announceEnd()
	}
	if len(all) > 0 {
		time.Sleep(goAwayPause)
	}
	for _, c := range all {
		c.refuseStreams()
	}
	select {
	case <-s.empty:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
