package admin

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

const (
	// maxHeaderBytes leaves room for the cookies of a single sign-on proxy.
	maxHeaderBytes = 20 << 10
	// maxReceivedBytes bounds the request body that is read before authentication. It is larger than the [maxBodyBytes]
	// that handlers accept, because the connection is closed at this limit. Up to this size, an unauthenticated client
	// gets a proper 401 instead.
	maxReceivedBytes = 64 << 10

	// requestTimeout is how long a client may take to send a request. It keeps slow clients from occupying all
	// connections.
	requestTimeout = 5 * time.Second
	// responseTimeout is how long a client may take to read a response.
	responseTimeout = 45 * time.Second
	idleTimeout     = time.Minute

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

// port accepts the connections of the admin port, and passes them to the HTTP/1.1 loop of package server.
//
// Behind a proxy, operators share their address with strangers. So if there is no room for a new connection, the port
// evicts the oldest one that is not authenticated.
type port struct {
	listener net.Listener
	server   *server.HTTP1Server
	handler  func(from *conn, ctx *fasthttp.RequestCtx, err error) // see [server.HTTP1Handler]
	log      zerolog.Logger

	mu     sync.Mutex     // guards conns, and keeps budget in step with it
	conns  []*conn        // the open connections, oldest first
	budget *budget.Budget // counts them

	closing      context.Context // canceled when close is called
	startClosing context.CancelFunc
	closed       context.Context // canceled when close returns
	abort        context.CancelFunc
	running      sync.WaitGroup // the goroutines that accept and serve connections
}

func newPort(handler func(*conn, *fasthttp.RequestCtx, error), opts Options) *port {
	limit := budget.Limit{Total: maxConns, PerClient: maxConnsPerClient}
	p := &port{
		listener: opts.Listener,
		server: server.NewHTTP1Server(server.HTTP1Options{
			Timeouts:       server.Timeouts{Read: requestTimeout, Write: responseTimeout, Idle: idleTimeout},
			MaxHeaderBytes: maxHeaderBytes,
			MaxBodyBytes:   maxReceivedBytes,
			Log:            opts.Log,
		}),
		handler: handler,
		budget:  budget.New("admin_connections", limit, opts.Registerer),
		log:     opts.Log,
	}
	p.closing, p.startClosing = context.WithCancel(context.Background())
	p.closed, p.abort = context.WithCancel(context.Background())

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
			c.close()
			continue
		}

		p.running.Go(func() { p.serve(c) })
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
	defer p.remove(c)
	defer c.close()

	stop := context.AfterFunc(p.closed, c.close)
	defer stop()

	p.server.ServeConn(c.socket, func(ctx *fasthttp.RequestCtx, err error) { p.handler(c, ctx, err) })
}

// close closes the listener and all connections. Requests in progress get shutdownGrace to finish. It returns when they
// have finished, when that time is up, or when ctx is canceled.
func (p *port) close(ctx context.Context) error {
	defer p.abort()

	p.server.CloseIdle() // first, so that the connections of the event streams end with them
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

// conn is the connection of a client, with what the port knows about that client.
type conn struct {
	socket   net.Conn
	peer     netip.AddrPort
	client   netip.Addr // see [clientAddr]
	openedAt time.Time
	state    atomic.Int32  // a [connState]
	account  *tokenAccount // whose short token has passed the throttle last; may be nil

	ctx    context.Context // canceled when either side closes the connection
	cancel context.CancelFunc
}

// connState says whether a connection may be evicted.
type connState = int32

const (
	anonymous     connState = iota // it has had no request, or its latest one had no login with a role
	authenticated                  // it is never evicted
	evicted                        // final
)

func newConn(socket net.Conn) *conn {
	c := &conn{socket: socket}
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

	c.close()
	return true
}

func (c *conn) close() {
	c.cancel()
	_ = c.socket.Close() // it may be closed already
}

// allowWriteFor sets the write deadline to timeout from now. It ignores the error, which only occurs on a closed
// connection, where the next write fails too.
func (c *conn) allowWriteFor(timeout time.Duration) {
	_ = c.socket.SetWriteDeadline(time.Now().Add(timeout))
}

// connKey is the key of the [conn] in the locals of a request.
type connKey struct{}

func connOf(c fiber.Ctx) *conn { return fiber.Locals[*conn](c, connKey{}) }
