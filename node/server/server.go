package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

const (
	// MaxBufferedBody is the size up to which a request body is read before the handler runs. Larger bodies are
	// streams.
	MaxBufferedBody = 8 << 10

	// maxPooledBody bounds the body buffers that are kept for reuse. A large body must not stay in memory.
	maxPooledBody = 64 << 10

	// shutdownCheckPause is the time between two checks of the open connections while the server stops.
	shutdownCheckPause = 100 * time.Millisecond
)

// Options configure a [Server].
type Options struct {
	Addr         string      // host:port
	TLS          *tls.Config // nil: no TLS
	PlainAddr    string      // host:port of a second port, which never uses TLS; empty: none
	ReadTimeout  time.Duration
	WriteTimeout time.Duration // see timedSocket
	IdleTimeout  time.Duration // between two requests

	MaxHeaderBytes    int
	MaxWindowBytes    int // see [h2.NewWindows]
	MaxConnsPerClient int // 0: no limit
	// MaxConns returns how many connections the memory allows, and how many HTTP/2 streams. [MaxClientConns] also
	// bounds the connections.
	MaxConns func() int
	// LimitAddr returns the address under which the connections of a client are counted; invalid: not counted.
	LimitAddr func(client netip.Addr) netip.Addr

	// AcceptsProxyHeader reports whether a connection from this address may begin with a PROXY protocol header, which
	// contains the address of the client.
	AcceptsProxyHeader func(netip.Addr) bool

	// Proxies returns the trusted proxies.
	Proxies func() *clientip.Resolver

	// MaxBodyBytes returns the size of the largest body that the handler may accept. For larger ones, the handler runs
	// without the body and must reject the request.
	MaxBodyBytes func() int

	// Handler responds to a request. If err is not nil, the request is invalid, and the handler must respond with that
	// error.
	Handler func(ctx *fasthttp.RequestCtx, r Request, err error)

	Log        zerolog.Logger
	Registerer prometheus.Registerer
}

// Server serves one port, or two that share all limits.
type Server struct {
	http     *fasthttp.Server
	http2    *h2.Server
	listener *listener
	handler  func(*fasthttp.RequestCtx, Request, error) // see [Options.Handler]
	stopped  chan struct{}                              // closed when no more connections are accepted
	log      zerolog.Logger
}

// Listen opens the ports.
func Listen(o Options) (*Server, error) {
	noLog := zerolog.Nop() // its messages quote requests, which may contain secrets
	server := &fasthttp.Server{
		Logger:                       &noLog,
		NoDefaultServerHeader:        true,
		NoDefaultContentType:         true,
		DisablePreParseMultipartForm: true,
	}
	s := &Server{http: server, handler: o.Handler, stopped: make(chan struct{}), log: o.Log}
	s.http2 = &h2.Server{
		Handler:    s.serveStream,
		MaxStreams: o.MaxConns,
		Log:        o.Log,
		Limits: h2.Limits{
			MaxHeaderBytes: o.MaxHeaderBytes,
			ReadTimeout:    o.ReadTimeout,
			WriteTimeout:   o.WriteTimeout,
			IdleTimeout:    o.IdleTimeout,
			Windows:        h2.NewWindows(o.MaxWindowBytes),
		},
	}
	s.http2.ClientOf = func(conn net.Conn, h *fasthttp.RequestHeader) netip.Addr {
		ip, isProxied := findClient(conn.(http2Conn).Conn, h, o.Proxies())
		if !isProxied {
			return netip.Addr{}
		}
		return cmp.Or(o.LimitAddr(ip), ip) // LimitAddr is invalid for a trusted proxy
	}
	allowedByFDs := cmp.Or(MaxClientConns(), math.MaxInt)
	s.listener = &listener{
		log:          o.Log,
		readTimeout:  o.ReadTimeout,
		writeTimeout: o.WriteTimeout,
		limits: connLimits{
			total:     func() int { return min(o.MaxConns(), allowedByFDs) },
			addr:      o.LimitAddr,
			perClient: budget.New("max_connections_per_client", budget.Limit{PerClient: o.MaxConnsPerClient}, o.Registerer),
		},
		acceptsProxyHeader: o.AcceptsProxyHeader,
		rejects:            rejects{sem: make(chan struct{}, maxRejecting), log: o.Log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Second})},
		serveConn:          func(conn net.Conn) { _ = server.ServeConn(conn) }, // errors go to ErrorHandler
		serveHTTP2:         s.serveHTTP2,
		closeIdleHTTP2:     s.http2.CloseIdle,
		open:               map[*Conn]struct{}{},
		parked:             map[*Conn]struct{}{},
	}
	err := s.listener.listen(o.Addr, o.TLS)
	if err == nil && o.PlainAddr != "" {
		err = s.listener.listen(o.PlainAddr, nil)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.listener.mainPort = s.listener.ports[0].Addr().(*net.TCPAddr).Port
	metric.GaugeFunc(o.Registerer, "gateway_connections_open", "Open client connections.",
		func() float64 { return float64(s.listener.openConns()) })
	s.configure(o)
	return s, nil
}

// configure sets up fasthttp.
func (s *Server) configure(o Options) {
	fasthttp.SetBodySizePoolLimit(maxPooledBody, maxPooledBody)
	h := s.http
	h.ReadTimeout = o.ReadTimeout
	h.IdleTimeout = o.IdleTimeout
	// A response with a body of 16 KiB is sent with one system call. With two, it needs 13 % more CPU.
	h.ReadBufferSize = o.MaxHeaderBytes
	h.WriteBufferSize = 20 << 10
	h.StreamRequestBody = true
	h.MaxRequestBodySize = MaxBufferedBody
	h.HeaderReceived = func(header *fasthttp.RequestHeader) fasthttp.RequestConfig {
		return limitReadAhead(header, o.MaxBodyBytes())
	}
	h.Concurrency = math.MaxInt32 // the listener limits the connections
	h.CloseOnShutdown = true
	h.LazyRequestTime = true // the handler reads the clock itself
	h.ConnState = func(conn net.Conn, state fasthttp.ConnState) { unwrap(conn).onState(state) }
	h.ErrorHandler = func(ctx *fasthttp.RequestCtx, err error) {
		if _, isNetErr := errors.AsType[*net.OpError](err); isNetErr && !ConnOf(ctx).received {
			return // browsers and load balancers open connections speculatively, and close them without a request
		}
		s.respondInvalid(ctx, classifyReadError(err))
	}
	h.Handler = func(ctx *fasthttp.RequestCtx) {
		r, err := readRequest(ctx, o.Proxies())
		if err != nil && !errors.Is(err, router.ErrBadPath) {
			s.respondInvalid(ctx, err)
			return
		}
		s.handle(ctx, r, err)
	}
	// A client that sends "Expect: 100-continue" waits before it sends the body (RFC 9110 section 10.1.1).
	h.ExpectHandler = func(ctx *fasthttp.RequestCtx) int {
		if Validate(&ctx.Request.Header) == nil && ctx.Request.Header.ContentLength() <= o.MaxBodyBytes() {
			return fasthttp.StatusContinue
		}
		h.Handler(ctx)
		return ctx.Response.StatusCode()
	}
}

// respondInvalid responds to a request that could not be read.
func (s *Server) respondInvalid(ctx *fasthttp.RequestCtx, err error) {
	conn, isHead := ConnOf(ctx), ctx.IsHead() // the handler may empty the header, see DropTrailers
	s.handle(ctx, unreadRequest(conn), err)
	ctx.Response.SkipBody = isHead
	// fasthttp would keep the memory of thousands of lines for the next requests.
	ctx.Request.Header = fasthttp.RequestHeader{}
	if !conn.IsHTTP2() { // other streams of the connection are not affected
		ctx.SetConnectionClose()
		conn.bodyUnread.Store(true)
	}
}

// handle calls the handler. The pipeline handles the panics of its own steps; this catches the rest.
func (s *Server) handle(ctx *fasthttp.RequestCtx, r Request, err error) {
	if panics.Catch(&s.log, "", func() error { s.handler(ctx, r, err); return nil }) != nil {
		ctx.Response.Reset()
		ctx.Response.SetStatusCode(fasthttp.StatusInternalServerError)
		ctx.Response.Header.Set("Cache-Control", "no-store")
		ctx.SetConnectionClose()
	}
}

// limitReadAhead keeps fasthttp from reading more than the first byte of a large body before the handler runs.
//
// The body is withheld completely if it is larger than maxBytes, or if the header has too many lines, which would stay
// in memory while a slow body arrives. For that, the request is handled as if it had "Expect: 100-continue".
func limitReadAhead(h *fasthttp.RequestHeader, maxBytes int) fasthttp.RequestConfig {
	size := h.ContentLength()
	if hasTooManyLines(h) || size > max(MaxBufferedBody, maxBytes) {
		h.Set(fasthttp.HeaderExpect, "100-continue")
	}
	if size <= MaxBufferedBody {
		return fasthttp.RequestConfig{}
	}
	return fasthttp.RequestConfig{MaxRequestBodySize: 1}
}

// IsBodyWithheld reports whether the server has not read the body, because it is too large for every route.
func IsBodyWithheld(r *fasthttp.Request) bool {
	size := r.Header.ContentLength()
	return !r.IsBodyStream() && r.MayContinue() && (size > 0 || size == -1) // -1: the length is not known
}

// classifyReadError returns the problem for an error of fasthttp. The text of the error is not logged, because it
// quotes the request, which may contain secrets. Only the error of a failed TLS handshake is logged.
func classifyReadError(err error) error {
	if notTLS, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("%w: %w", problem.BadRequest, notTLS)
	}
	if untrusted, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w: %w", problem.BadRequest, untrusted)
	}
	var small *fasthttp.ErrSmallBuffer
	switch {
	case errors.As(err, &small):
		return problem.HeadersTooLarge
	case errors.Is(err, fasthttp.ErrBodyTooLarge):
		return problem.BodyTooLarge
	case isTimeout(err), strings.Contains(err.Error(), "timeout"):
		return problem.RequestTimeout
	}
	return problem.BadRequest
}

// Addr returns the address of the first port.
func (s *Server) Addr() string { return s.listener.ports[0].Addr().String() }

// MainPort returns the number of the server's first port, on whichever port the connection has arrived.
func (c *Conn) MainPort() int { return c.listener.mainPort }

// IsOnMainPort reports whether the connection has arrived on the first port. A [Simulated] one has not.
func (c *Conn) IsOnMainPort() bool {
	socket := c.carrier().socket
	return socket != nil && socket.LocalAddr().(*net.TCPAddr).Port == c.MainPort()
}

// Serve accepts connections until StopAccepting, or until a port fails.
func (s *Server) Serve() error {
	defer close(s.stopped)
	ended := make(chan error, len(s.listener.ports))
	for _, p := range s.listener.ports {
		go func() { ended <- s.http.Serve(p) }() // ends when the port is closed
	}
	for range s.listener.ports {
		if err := <-ended; err != nil {
			return fmt.Errorf("cannot accept connections: %w", err)
		}
	}
	return nil
}

// WatchDisconnects aborts requests whose clients have disconnected, until ctx ends.
func (s *Server) WatchDisconnects(ctx context.Context) {
	for deadline.Sleep(ctx, disconnectCheckMin) {
		now := time.Now()
		s.listener.mu.Lock()
		for conn := range s.listener.open {
			conn.checkDisconnect(now)
		}
		s.listener.mu.Unlock()
	}
}

// StopAccepting closes the ports. Clients that have just connected can still send a request, which
// [Server.Shutdown] waits for.
func (s *Server) StopAccepting(ctx context.Context) {
	s.listener.stopping.Store(true)
	for _, p := range s.listener.ports {
		ignoreNewClients(p.TCPListener)
		_ = p.SetDeadline(time.Now().Add(handshakeTime)) // then Accept drains the backlog and closes the port
	}
	select {
	case <-s.stopped:
	case <-ctx.Done():
	}
}

// Shutdown closes idle connections and waits for requests in progress. When ctx ends, it aborts them.
func (s *Server) Shutdown(ctx context.Context) {
	s.listener.closeIdle()
	s.http2.Drain()
	if err := cmp.Or(s.http.ShutdownWithContext(ctx), s.waitForDelayed(ctx)); err != nil {
		s.log.Warn().Err(err).Msg("drain timeout exceeded, aborting requests in progress")
	}
	s.listener.closeAll()
}

// DelayShutdown makes [Server.Shutdown] wait until the connection is closed. It is for HTTP/2, and for a response that
// is sent with [Hijack]. fasthttp waits for neither.
func (c *Conn) DelayShutdown() { c.delaysShutdown.Store(true) }

// waitForDelayed waits for the connections of [Conn.DelayShutdown].
func (s *Server) waitForDelayed(ctx context.Context) error {
	for s.listener.isShutdownDelayed() {
		if !deadline.Sleep(ctx, shutdownCheckPause) {
			return ctx.Err()
		}
	}
	return nil
}

// Close closes the ports at once.
func (s *Server) Close() (err error) {
	for _, p := range s.listener.ports {
		err = errors.Join(err, p.Close())
	}
	return err
}
