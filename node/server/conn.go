package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/internal/tlslimit"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// parkAfter is how long a keep-alive connection must be idle before it is parked, which releases its buffers (see
	// [Conn]). Busy clients send their next request sooner, so they are never parked.
	parkAfter = time.Second

	// lingerTime is how long a lingering close discards what the client still sends, and lingerPause is how long it
	// waits for more data. The values are nginx's lingering_time and lingering_timeout.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second

	// lingerTimeWhileStopping replaces lingerTime during a shutdown.
	lingerTimeWhileStopping = time.Second

	// lingerCheckInterval is how often a lingering close checks its time limits, and whether the server is full or
	// stopping.
	lingerCheckInterval = time.Second
)

// Conn is a client connection, or one stream of an HTTP/2 connection.
//
// A response may take as long as its client keeps reading, see [timedSocket].
//
// If the connection is closed while the client still sends, as after a 413, Close first reads the rest. An immediate
// close would reset the connection, and a client that sends everything before it reads would never see the response
// (RFC 9112 section 9.6).
//
// An idle connection is parked: Read returns io.EOF, so that fasthttp releases its buffers and its goroutine, which are
// most of the memory that a connection costs. fasthttp then calls Close, which leaves the socket open. When the first
// byte of the next request arrives, the listener passes the connection to fasthttp again.
type Conn struct {
	net.Conn // the socket, the TLS connection on top of it, or the HTTP/2 stream

	listener *listener
	stream   *h2.Stream     // set only if this is an HTTP/2 stream
	socket   *net.TCPConn   // nil for an HTTP/2 stream
	timed    timedSocket    // the socket with the write timeout
	records  *recordBatcher // the layer below TLS, or nil without TLS

	ip        netip.Addr // client address
	turnstile *turnstile // of the client; nil for a trusted proxy and for an HTTP/2 stream

	// hasUnknownClient means that a load balancer has sent a PROXY protocol header without a client address. Then ip is
	// the load balancer's, which may be a trusted proxy. But X-Forwarded-For comes from the client, and must not be
	// trusted.
	hasUnknownClient bool

	// limitKey is the address under which the connection counts toward max_connections_per_client. It is the zero
	// Addr while the connection is not counted.
	limitKey netip.Addr
	// uncounted remembers limitKey while StayOpen exempts the connection from the limit, so that EndRequest can count
	// it again.
	uncounted netip.Addr
	// isOverLimit means that an HTTP/2 stream gets a 429, because its client has too many connections.
	isOverLimit bool

	verifiedClient atomic.Pointer[verifiedClient] // see [Conn.ClientCertificate]

	readState
	disconnect disconnectCheck

	abandonHijack  atomic.Pointer[func()] // the abandon function of a [Hijack] that has not begun yet
	delaysShutdown atomic.Bool            // see [Conn.DelayShutdown]
	isClosingLater atomic.Bool            // Close has started closeWhenSent in the background
}

// readState tracks where a connection is in its sequence of requests.
type readState struct {
	received bool // the client has sent at least one byte

	// peeked holds bytes that were already read from the socket, and that the next Read returns first: one byte
	// after parking, or the start of an HTTP/2 connection.
	peeked    []byte
	firstByte [1]byte // backs peeked after parking

	idle         bool      // the connection is between two requests
	idleDeadline time.Time // when the idle timeout expires
	isPipelined  bool      // the current request was already buffered when the last one finished

	lines       LineLimit
	readingBody *fasthttp.RequestHeader // the header of the request, set only while ReadBody runs
	bodyUnread  atomic.Bool             // the client may still be sending the request body

	closeAction atomic.Int32 // what the next Close does: closeConn, parkConn or serveHTTP2
}

// The values of readState.closeAction.
const (
	closeConn  int32 = iota // really close the connection
	parkConn                // wait for the next request without buffers
	serveHTTP2              // continue with HTTP/2
)

// tlsConn is a Conn that uses TLS. fasthttp recognises TLS by the methods Handshake and ConnectionState.
type tlsConn struct{ *Conn }

// Handshake runs the TLS handshake if that has not happened yet. If the client sends plain HTTP instead, it gets a 400
// that tells it to use https.
func (c tlsConn) Handshake() error {
	err := c.Conn.Conn.(*tlslimit.Conn).Handshake()
	c.startReadTimeout() // the first request gets the full time, however long the handshake took

	notTLS, ok := errors.AsType[tls.RecordHeaderError](err)
	if ok && notTLS.Conn != nil && looksLikeHTTP(notTLS.RecordHeader) {
		_, _ = io.WriteString(notTLS.Conn, "HTTP/1.0 400 Bad Request\r\n"+
			"Content-Type: text/plain\r\n"+
			"Cache-Control: no-store\r\n\r\n"+
			"This port needs https.\n")
	}
	return err
}

// looksLikeHTTP reports whether the first bytes of a connection begin with three capital letters, as HTTP methods do.
func looksLikeHTTP(start [5]byte) bool {
	return !slices.ContainsFunc(start[:3], func(b byte) bool { return b < 'A' || b > 'Z' })
}

// ConnectionState returns the result of the handshake.
func (c tlsConn) ConnectionState() tls.ConnectionState {
	return c.carrier().Conn.(*tlslimit.Conn).ConnectionState()
}

// verifiedClient caches the result of verifying a connection's client certificate against one pool of roots.
type verifiedClient struct {
	roots       *x509.CertPool
	certificate []byte // in DER, or nil if roots do not trust the certificate
}

// ClientCertificate returns the client's certificate in DER, or nil if it has sent none, or if it does not chain to one
// of roots.
//
// The handshake has already verified the chain, but a reload can remove a certificate authority while the connection is
// open. So the chain is verified again, and the result is cached until roots changes.
func (c *Conn) ClientCertificate(roots *x509.CertPool) []byte {
	carrier := c.carrier()
	conn, isTLS := carrier.Conn.(*tlslimit.Conn)
	if !isTLS || roots == nil {
		return nil
	}

	if last := carrier.verifiedClient.Load(); last != nil && last.roots == roots {
		return last.certificate
	}

	chain := conn.ConnectionState().PeerCertificates
	if len(chain) == 0 {
		return nil
	}

	options := x509.VerifyOptions{
		Roots:         roots,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, intermediate := range chain[1:] {
		options.Intermediates.AddCert(intermediate)
	}

	result := &verifiedClient{roots: roots}
	if _, err := chain[0].Verify(options); err == nil {
		result.certificate = chain[0].Raw
	}
	carrier.verifiedClient.Store(result)
	return result.certificate
}

// ConnOf returns the connection of a request. It panics if the request does not come from this package.
func ConnOf(ctx *fasthttp.RequestCtx) *Conn { return unwrap(ctx.Conn()) }

func unwrap(conn net.Conn) *Conn {
	switch c := conn.(type) {
	case *Conn:
		return c
	case tlsConn:
		return c.Conn
	}
	panic("BUG: this connection is not from the listener")
}

// IsHTTP2 reports whether the request came over HTTP/2.
func (c *Conn) IsHTTP2() bool { return c.stream != nil }

// carrier returns the underlying TCP connection if c is an HTTP/2 stream, and otherwise c itself.
func (c *Conn) carrier() *Conn {
	if c.stream != nil {
		return c.stream.Conn().(http2Conn).Conn
	}
	return c
}

// Age returns the time since the TCP connection was accepted.
func (c *Conn) Age() time.Duration { return time.Since(c.carrier().timed.openedAt) }

// IsBlocked reports whether HTTP/2 flood protection requires this request to be rejected, because its client has reset
// too many streams. See [h2.Stream.IsBlocked].
func (c *Conn) IsBlocked() bool { return c.stream != nil && c.stream.IsBlocked() }

// onState is fasthttp's ConnState hook. It tracks whether the connection is between two requests, and starts the read
// and idle timeouts.
func (c *Conn) onState(state fasthttp.ConnState) {
	switch state {
	case fasthttp.StateNew:
		c.startReadTimeout()
	case fasthttp.StateIdle:
		c.idle = true
		c.startIdleTimeout()
		c.bodyUnread.Store(false) // fasthttp has skipped the rest of the body

		// Assume that the next request is pipelined, and so already in fasthttp's buffer. If it is not, fasthttp calls
		// Read, which clears the flag.
		c.isPipelined = true
	case fasthttp.StateActive:
		if c.isPipelined {
			c.turnstile.pass()
		}

		// The timeout of a connection's first request is already running.
		if c.idle {
			c.idle = false
			c.startReadTimeout()
		}
	}
}

// startReadTimeout sets the deadline for reading a request.
func (c *Conn) startReadTimeout() {
	_ = c.SetReadDeadline(time.Now().Add(c.listener.timeouts().Read)) // if the connection is closed, Read fails too
}

// startIdleTimeout sets the deadline for the next request to begin. The socket gets a deadline of at most parkAfter, so
// that Read wakes up to park the connection.
func (c *Conn) startIdleTimeout() {
	now := time.Now()
	timeout := c.listener.timeouts().Idle

	c.idleDeadline = now.Add(timeout)
	_ = c.SetReadDeadline(now.Add(min(timeout, parkAfter))) // if the connection is closed, Read fails too
}

// Read reads from the client.
//
// In three cases it returns io.EOF although the client is still connected, so that fasthttp lets go of the connection
// without sending a response: the connection should be parked, it speaks HTTP/2, or it has timed out before its first
// byte.
func (c *Conn) Read(b []byte) (int, error) {
	if c.readingBody != nil && hasParsedTrailers(c.readingBody) {
		return 0, problem.Trailers
	}
	if err := c.lines.Check(b); err != nil {
		return 0, err
	}
	if len(c.peeked) > 0 {
		return c.readPeeked(b), nil
	}

	if c.idle {
		c.isPipelined = false

		// Yield before reading. Under load, the next request arrives while other goroutines run, so the first read
		// finds it. Otherwise, that read would often fail with EAGAIN, and a second system call would be needed.
		runtime.Gosched()
	}

	n, err := c.Conn.Read(b)
	if n > 0 {
		if !c.received {
			c.received = true
			if b[0] == http2Start[0] {
				return c.detectHTTP2(b, n)
			}
		}
		return n, err
	}

	if isTimeout(err) {
		if c.idle && time.Now().Before(c.idleDeadline) {
			// Only the early deadline from startIdleTimeout has expired, not the idle timeout.
			c.lines.Release()
			c.closeAction.Store(parkConn)
			return 0, io.EOF
		}
		if !c.received {
			// The connection has timed out before its first byte, so close it without a 408. Browsers open connections
			// in advance, and would take the 408 for the response to the request that they are about to send.
			return 0, io.EOF
		}
	}
	return n, err
}

func (c *Conn) readPeeked(b []byte) int {
	n := copy(b, c.peeked)
	c.peeked = c.peeked[n:]
	return n
}

// ReadBody reads from body, which is the body stream of the request with the header h. The caller must call
// [DropTrailers] after the request.
//
// It returns [problem.Trailers] after the first trailer line, without waiting for the others: fasthttp needs 100 bytes
// of memory for each line, and a client can send one in four bytes.
func (c *Conn) ReadBody(body io.Reader, h *fasthttp.RequestHeader, p []byte) (int, error) {
	if c.IsHTTP2() {
		return body.Read(p)
	}

	// body calls c.Read whenever it needs more bytes. While readingBody is set, c.Read fails as soon as h has a
	// trailer.
	c.readingBody = h
	n, err := body.Read(p)
	c.readingBody = nil

	if err != nil && hasParsedTrailers(h) {
		return 0, problem.Trailers
	}
	return n, err
}

// hasParsedTrailers reports whether fasthttp has parsed a trailer line. It looks at the capacity of the slice, because
// fasthttp truncates the slice again as long as the trailer section is incomplete.
func hasParsedTrailers(h *fasthttp.RequestHeader) bool { return cap(h.PeekTrailerKeys()) > 0 }

// DropTrailers frees the memory of trailers, which fasthttp would keep for later requests. If the request has
// trailers, this clears its whole header.
func DropTrailers(ctx *fasthttp.RequestCtx) {
	if hasParsedTrailers(&ctx.Request.Header) {
		ctx.Response.SkipBody = ctx.IsHead() // fasthttp will no longer see the method
		ctx.Request.Header = fasthttp.RequestHeader{}
	}
}

// Write writes to the client. It fails if the client reads too slowly, see [timedSocket].
func (c *Conn) Write(b []byte) (int, error) {
	if c.IsHTTP2() {
		return c.Conn.Write(b)
	}

	if err := c.timed.renewTimeout(); err != nil {
		return 0, err
	}
	if c.records != nil {
		c.records.expect(len(b))
	}
	return c.Conn.Write(b)
}

// ReadFrom implements [io.ReaderFrom]. fasthttp calls it to send a streamed response body of known length. Each part
// then goes to the client at once, instead of waiting in fasthttp's write buffer.
func (c *Conn) ReadFrom(r io.Reader) (int64, error) { return buffers.Copy(c, r) }

// SendUntilClose calls send for a response whose body is delimited by closing the connection. If send fails, or if a
// shutdown closes the connection first, the client gets a TCP reset. After an ordinary close, the truncated body would
// look complete.
func (c *Conn) SendUntilClose(send func() error) {
	// With SO_LINGER 0, closing the socket sends a TCP reset. The error can be ignored: if the socket is already
	// closed, send fails too.
	_ = c.socket.SetLinger(0)

	if send() != nil {
		// Close the socket below TLS. Closing the TLS connection would send close_notify, which tells the client that
		// the body is complete.
		_ = c.socket.Close()
		return
	}

	_ = c.socket.SetLinger(-1) // back to an ordinary close
}

// CloseWrite shuts down the writing side of the connection. The client can still send.
func (c *Conn) CloseWrite() error {
	if secure, ok := c.Conn.(*tlslimit.Conn); ok {
		return secure.CloseWrite()
	}
	return c.socket.CloseWrite()
}

// Close closes the connection, unless Read has returned io.EOF to park it or to hand it over to HTTP/2.
func (c *Conn) Close() error {
	switch c.closeAction.Swap(closeConn) {
	case serveHTTP2:
		// The goroutine returns when the connection is closed, at the latest by closeAll.
		go c.listener.serveHTTP2(c)
		return nil
	case parkConn:
		if c.listener.park(c) {
			return nil
		}
	}

	// A container's sockets vanish with the process, so a shutdown must wait for the rest of a response too. That
	// happens in the background, because fasthttp closes idle connections one after the other.
	if c.listener.stopping.Load() && hasUnsent(c.socket) {
		if !c.isClosingLater.Swap(true) {
			interruptRead(c)
			go func() { _ = c.closeWhenSent() }() // returns at the latest when closeAll closes the socket
		}
		return nil
	}
	return c.closeWhenSent()
}

// closeWhenSent lets the client receive the rest of the response, and closes the connection.
func (c *Conn) closeWhenSent() error {
	defer c.listener.untrack(c)
	if abandon := c.abandonHijack.Swap(nil); abandon != nil {
		(*abandon)()
	}

	if c.bodyUnread.Load() && c.CloseWrite() == nil {
		c.linger()
	}
	c.waitUntilSent()

	setAckTimeout(c.socket, c.timed.timeout)
	return c.Conn.Close()
}

// waitUntilSent waits, under the write timeout, until the kernel has sent the rest of the response. After the close,
// only TCP_USER_TIMEOUT (setAckTimeout) would apply, and that also drops a client that keeps reading with a small
// receive window. See TestCloseWaitsForASlowClient.
func (c *Conn) waitUntilSent() {
	if c.timed.isInterrupted.Load() || !hasUnsent(c.socket) {
		return
	}
	// Do not wait at the connection limit, because new clients cannot be accepted until this connection is closed.
	if c.listener.isFull() {
		return
	}

	_ = c.CloseWrite()        // with TLS, this only sends close_notify
	_ = c.socket.CloseWrite() // sends FIN; the client's ACK of it wakes up writeRaw
	_ = c.timed.writeRaw(func(uintptr) bool { return !hasUnsent(c.socket) })
}

// linger discards what the client still sends, so that closing the socket does not reset the connection before the
// client has read the response (lingering close). It returns early if the server is at its connection limit, or is
// stopping.
func (c *Conn) linger() {
	start := time.Now()
	lastData := start

	for now := start; now.Sub(start) < lingerTime && now.Sub(lastData) < lingerPause; now = time.Now() {
		if c.listener.isFull() {
			return
		}
		if c.listener.stopping.Load() && now.Sub(start) >= lingerTimeWhileStopping {
			return
		}

		_ = c.socket.SetReadDeadline(now.Add(lingerCheckInterval))
		n, err := io.Copy(io.Discard, &fairConn{Conn: c.socket, conn: c})
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return // the connection is closed or broken
		}
		if n > 0 {
			lastData = time.Now()
		}
	}
}

// Abort closes the socket or resets the stream, and aborts the request in progress. Any goroutine can call it.
func (c *Conn) Abort() {
	if c.IsHTTP2() {
		_ = c.stream.Close()
	} else {
		_ = c.socket.Close()
	}
	c.disconnect.abort()
}

// EndWithTrailers is [h2.Stream.EndWithTrailers]. The request must have come over HTTP/2.
func (c *Conn) EndWithTrailers(trailers map[string]string) { c.stream.EndWithTrailers(trailers) }

// StayOpen exempts the connection from max_connections_per_client until EndRequest. Call it when a WebSocket or an
// event stream begins, because an office behind one IP address can have thousands of them.
func (c *Conn) StayOpen() { c.uncounted = c.listener.uncount(c) }

// EndRequest must be called after each request. It undoes StayOpen and CancelOnDisconnect. bodyUnread tells Close that
// the client may still be sending the body.
func (c *Conn) EndRequest(bodyUnread bool) {
	c.bodyUnread.Store(bodyUnread)

	// fasthttp skips the unread body after the response. If the deadline has passed meanwhile, it closes the connection
	// without having said so, and a load balancer loses the next request that it sends there.
	if bodyUnread && !c.IsHTTP2() {
		c.startReadTimeout()
	}

	if key := c.uncounted; key.IsValid() && !c.IsHTTP2() {
		c.uncounted = netip.Addr{}
		c.listener.countAgain(c, key)
	}

	c.disconnect.mu.Lock()
	defer c.disconnect.mu.Unlock()
	c.disconnect.cancel = nil
}

// Hijack takes over the connection of a request, for example for a WebSocket. Once the response header is sent, it
// calls use with the connection. If that never happens, because the client has disconnected or the server is stopping,
// it calls abandon instead.
func Hijack(ctx *fasthttp.RequestCtx, use func(client net.Conn), abandon func()) {
	conn := ConnOf(ctx) // ctx may have been reused by the time the callback runs
	conn.abandonHijack.Store(&abandon)

	ctx.Hijack(func(client net.Conn) {
		if conn.abandonHijack.Swap(nil) == nil {
			return // Close has already called abandon
		}
		_ = panics.Catch(&conn.listener.log, "", func() error {
			use(client)
			return nil
		})
	})
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}
