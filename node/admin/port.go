package admin

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

const (
	// maxConns keeps clients of this port from using up the file descriptors of the process.
	maxConns = 256
	// maxConnsPerClient keeps one address from using up the connections of the others.
	maxConnsPerClient = maxConns / 2

	// minConnAge is how long a new connection is safe from eviction, so that its first request can arrive. Through an
	// SSH tunnel, that takes a round trip. During a flood, the port admits 640 connections a second from one address.
	minConnAge = 200 * time.Millisecond

	// acceptPause is the time between two attempts to accept a connection after an error.
	acceptPause = 500 * time.Millisecond
	// shutdownGrace is how long requests in progress may continue when the port closes. A profile that takes a minute
	// must not delay the exit of the process.
	shutdownGrace = 500 * time.Millisecond
)

// port accepts the connections of the admin port, and passes them to the fasthttp server of the Fiber app. It replaces
// [fiber.App.Listener], which stops for good when the process runs out of file descriptors, and whose shutdown cannot
// abort a request.
//
// Behind a proxy, operators share their address with strangers. So if there is no room for a new connection, the port
// evicts the oldest one that is not authenticated.
type port struct {
	listener net.Listener
	server   *fasthttp.Server
	log      zerolog.Logger

	mu     sync.Mutex     // guards conns, and keeps budget in step with it
	conns  []*conn        // the open connections, oldest first
	budget *budget.Budget // counts them

	closing      context.Context // canceled when close is called
	startClosing context.CancelFunc
	running      sync.WaitGroup // the goroutines that accept and serve connections
}

func newPort(server *fasthttp.Server, opts Options) *port {
	server.ConnState = func(c net.Conn, state fasthttp.ConnState) {
		switch state {
		case fasthttp.StateActive:
			c.(*conn).beginRequest()
		case fasthttp.StateIdle:
			c.(*conn).finishRequest()
		}
	}

	limit := budget.Limit{Total: maxConns, PerClient: maxConnsPerClient}
	p := &port{
		listener: opts.Listener,
		server:   server,
		budget:   budget.New("admin_connections", limit, opts.Registerer),
		log:      opts.Log,
	}
	p.closing, p.startClosing = context.WithCancel(context.Background())

	return p
}

// accept serves connections until the port closes.
func (p *port) accept() {
	for {
		socket, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			p.log.Error().Err(err).Msg("admin port cannot accept a connection")
			deadline.Sleep(p.closing, acceptPause)
			continue
		}

		c := newConn(socket)
		if !p.admit(c) {
			_ = c.Close()
			continue
		}

		p.running.Go(func() {
			defer p.remove(c)
			p.serve(c)
		})
	}
}

// admit adds a new connection to the open ones, and evicts another one if that is necessary. It returns false if
// authenticated connections leave no room.
func (p *port) admit(c *conn) bool {
	for {
		oldest, err := p.add(c)
		if err == nil {
			return true
		}
		if oldest == nil {
			return false
		}

		time.Sleep(minConnAge - time.Since(oldest.openedAt))
		if oldest.evict() {
			p.remove(oldest)
		}
	}
}

// add adds a connection if there is room. Otherwise, it returns the error of the budget, and the oldest connection
// whose eviction would make room, or nil.
func (p *port) add(c *conn) (oldest *conn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	err = p.budget.Acquire(c.client, 1)
	if err == nil {
		c.openedAt = time.Now()
		p.conns = append(p.conns, c)
		return nil, nil
	}

	for _, other := range p.conns {
		makesRoom := errors.Is(err, budget.ErrTotal) || other.client == c.client
		if makesRoom && !other.isAuthenticated() {
			return other, err
		}
	}
	return nil, err
}

// remove frees the room of a connection. Calling it twice is harmless.
func (p *port) remove(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if i := slices.Index(p.conns, c); i >= 0 {
		p.conns = slices.Delete(p.conns, i, i+1)
		p.budget.Release(c.client, 1)
	}
}

// serve handles the requests on a connection, and then closes it.
func (p *port) serve(c *conn) {
	stop := context.AfterFunc(p.closing, c.closeWhenIdle)
	defer stop()

	// Catch panics, so that a bug in the HTTP parser cannot stop the node. Ignore the error from ServeConn: only the
	// client can cause one, and fasthttp has sent it an error response.
	_ = panics.Catch(&p.log, "", func() error { return p.server.ServeConn(c) })

	_ = c.Close()
	c.finishRequest()
}

// close closes the listener and all connections. Requests in progress get shutdownGrace to finish. It returns when they
// have finished, when that time is up, or when ctx is canceled.
func (p *port) close(ctx context.Context) error {
	p.startClosing()
	err := p.listener.Close()
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}

	ctx, cancel := context.WithTimeout(ctx, shutdownGrace)
	defer cancel()

	go func() {
		p.running.Wait()
		cancel()
	}()
	<-ctx.Done()

	return err
}

// conn is the connection of a client. It tells handlers two things that fasthttp does not: that the client has
// disconnected, and that a response has been sent.
type conn struct {
	net.Conn

	peer     netip.AddrPort
	client   netip.Addr // see [clientAddr]
	openedAt time.Time
	state    atomic.Int32  // a [connState]
	account  *tokenAccount // whose short token has passed the throttle last; may be nil

	reader *bufio.Reader // keeps the bytes of the next request that watchDisconnect has read
	lines  server.LineLimit

	ctx    context.Context // canceled when either side closes the connection
	cancel context.CancelFunc

	busy     chan struct{} // a lock that is held from the first byte of a request until its response has been sent
	cleanups []func()      // see afterResponse
}

// connState says whether a connection may be evicted.
type connState = int32

const (
	anonymous     connState = iota // it has had no request, or its latest one had no login with a role
	authenticated                  // it is never evicted
	evicted                        // final
)

func newConn(socket net.Conn) *conn {
	c := &conn{Conn: socket, reader: bufio.NewReader(socket), busy: make(chan struct{}, 1)}
	c.lines.BufferSize = maxHeaderBytes
	c.peer, _ = netip.ParseAddrPort(socket.RemoteAddr().String()) // package net has formatted the address
	c.client = clientAddr(c.peer.Addr())
	c.ctx, c.cancel = context.WithCancel(context.Background())

	return c
}

func (c *conn) isAuthenticated() bool { return c.state.Load() == authenticated }

// setUser records who has sent the current request. It returns false if the connection has been evicted. The request
// must not run then: it could rotate an API key, and nobody would receive the new secret.
func (c *conn) setUser(u user) bool {
	if u.Role == "" || u.Method == authOpen {
		c.state.CompareAndSwap(authenticated, anonymous)
	} else {
		c.state.CompareAndSwap(anonymous, authenticated)
	}
	return c.state.Load() != evicted
}

// evict closes the connection unless it is authenticated, and reports whether it did.
func (c *conn) evict() bool {
	if !c.state.CompareAndSwap(anonymous, evicted) {
		return false
	}

	_ = c.Close()
	return true
}

func connOf(c fiber.Ctx) *conn { return c.RequestCtx().Conn().(*conn) }

// Read implements [net.Conn].
func (c *conn) Read(to []byte) (int, error) {
	if err := c.lines.Check(to); err != nil {
		return 0, err
	}

	// After io.EOF in a chunked body, fasthttp would reuse the request without calling any handler that could trim it.
	n, err := c.reader.Read(to)
	isInRequest := len(c.cleanups) > 0 // see beginRequest
	if isInRequest && errors.Is(err, io.EOF) {
		return n, io.ErrUnexpectedEOF
	}
	return n, err
}

// Close implements [net.Conn].
func (c *conn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// cancelOnDisconnect is the middleware that makes a disconnect cancel [fiber.Ctx.Context].
func cancelOnDisconnect(c fiber.Ctx) error {
	conn := connOf(c)
	if conn.ctx.Err() != nil {
		// The client has already disconnected, and this is a pipelined request from the read buffer. Do not run it: it
		// could rotate an API key, and nobody would receive the new secret.
		return fiber.ErrServiceUnavailable
	}

	conn.afterResponse(conn.watchDisconnect())
	c.SetContext(conn.ctx)

	return c.Next()
}

// beginRequest marks the connection as busy until the response has been sent, so that closeWhenIdle waits for it. It is
// called when the first byte of a request has arrived.
func (c *conn) beginRequest() {
	c.busy <- struct{}{}
	c.afterResponse(func() { <-c.busy })

	// Renew the write deadline now. fasthttp writes 100 Continue and its own errors before it sets a deadline, and the
	// deadline of the previous response may have passed.
	c.allowWriteFor(responseTimeout)
}

// allowWriteFor sets the write deadline to timeout from now. It ignores the error, which only occurs on a closed
// connection, where the next write fails too.
func (c *conn) allowWriteFor(timeout time.Duration) { _ = c.SetWriteDeadline(time.Now().Add(timeout)) }

// watchDisconnect cancels c.ctx if the client disconnects. To notice that, it reads in the background, as net/http
// does, until the next request arrives or stop is called. fasthttp has already read the whole request, so the two do
// not read concurrently as long as stop is called once the response has been sent.
func (c *conn) watchDisconnect() (stop func()) {
	// Remove the deadline for reading the request. That only fails on a closed connection, which Peek then reports.
	_ = c.SetReadDeadline(time.Time{})

	var reading sync.WaitGroup
	reading.Go(func() {
		_, err := c.reader.Peek(1)
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			c.cancel()
		}
	})

	return func() {
		// Interrupt Peek with a deadline that has passed. fasthttp sets a new one before it reads the next request.
		_ = c.SetReadDeadline(time.Now())
		reading.Wait()
	}
}

// afterResponse runs cleanup once the response has been sent, or cannot be sent. Only the goroutine that serves the
// connection may call it.
func (c *conn) afterResponse(cleanup func()) { c.cleanups = append(c.cleanups, cleanup) }

// finishRequest runs the functions that were passed to afterResponse.
func (c *conn) finishRequest() {
	for _, cleanup := range c.cleanups {
		cleanup()
	}
	c.cleanups = nil
}

// closeWhenIdle closes the connection after the response in progress, but after shutdownGrace at the latest.
func (c *conn) closeWhenIdle() {
	select {
	case c.busy <- struct{}{}:
		defer func() { <-c.busy }()
	case <-time.After(shutdownGrace):
	}

	_ = c.Close()
}
