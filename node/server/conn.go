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
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

const (
	// parkAfter is how long a connection is idle before it releases its buffers. Busy clients pause less.
	parkAfter = time.Second

	// lingerTime is how long a client may keep sending after its response, and lingerPause is how long it may pause.
	// The values are nginx's lingering_time and lingering_timeout.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second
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
// most of the memory that a connection costs. With the first byte of the next request, fasthttp gets the connection
// again.
type Conn struct {
	net.Conn // the socket, TLS on it, or the stream

	listener *listener
	stream   *h2.Stream // nil: it is a connection. A stream has no socket
	socket   *net.TCPConn
	timed    timedSocket    // the socket with the write timeout
	records  *recordBatcher // below TLS; nil: no TLS

	ip netip.Addr // client address
	// hasUnknownClient means that a TCP load balancer has not sent the address of its client. Then ip is the load
	// balancer's, but the request headers are the client's and must not be trusted.
	hasUnknownClient bool
	limitKey         netip.Addr // key for max_connections_per_client; zero: not counted
	uncounted        netip.Addr // limitKey before StayOpen

	verifiedClient atomic.Pointer[verifiedClient] // see [Conn.ClientCertificate]

	readState
	disconnect disconnectCheck

	abandonHijack  atomic.Pointer[func()] // see [Hijack]
	delaysShutdown atomic.Bool
}

// readState is where a connection is in the sequence of its requests.
type readState struct {
	received bool // the client has sent at least one byte
	// peeked has bytes that the next Read returns again: the first one after parking, or the HTTP/2 preface.
	peeked       []byte
	firstByte    [1]byte                 // the memory for peeked after parking
	idle         bool                    // between two requests
	idleDeadline time.Time               // by which the next request must begin
	isPipelined  bool                    // the request has arrived together with the previous one
	readingBody  *fasthttp.RequestHeader // during ReadBody
	bodyUnread   atomic.Bool             // the client may still be sending the body of its request
	next         atomic.Int32            // what Close does: closeConn, parkConn or serveHTTP2
}

// What happens to a connection that fasthttp closes.
const (
	closeConn  int32 = iota
	parkConn         // it waits for the next request without buffers
	serveHTTP2       // it continues with HTTP/2
)

// tlsConn is a Conn on TLS. fasthttp recognises TLS by these methods.
type tlsConn struct{ *Conn }

// Handshake runs the TLS handshake if that has not happened yet. A client that speaks plain HTTP is told what is wrong.
func (c tlsConn) Handshake() error {
	err := c.Conn.Conn.(*tls.Conn).Handshake()
	notTLS, ok := errors.AsType[tls.RecordHeaderError](err)
	isNoMethod := func(b byte) bool { return b < 'A' || b > 'Z' }
	if ok && notTLS.Conn != nil && !slices.ContainsFunc(notTLS.RecordHeader[:3], isNoMethod) {
		_, _ = io.WriteString(notTLS.Conn,
			"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nCache-Control: no-store\r\n\r\nThis port needs https.\n")
	}
	return err
}

// ConnectionState returns the result of the handshake.
func (c tlsConn) ConnectionState() tls.ConnectionState {
	return c.carrier().Conn.(*tls.Conn).ConnectionState()
}

// verifiedClient is the result of verifying the client certificate of a connection.
type verifiedClient struct {
	roots       *x509.CertPool
	certificate []byte // in DER; nil: roots do not trust it
}

// ClientCertificate returns the certificate of the client in DER, or nil if it has none that roots trust.
//
// The result of the handshake is not enough, because a reload can remove a certificate authority while the connection
// is open. The chain is verified once for each connection and pool of roots.
func (c *Conn) ClientCertificate(roots *x509.CertPool) []byte {
	carrier := c.carrier()
	conn, isTLS := carrier.Conn.(*tls.Conn)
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

// ConnOf returns the connection of a request.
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

// carrier returns the connection that carries a stream. For a connection, it returns c.
func (c *Conn) carrier() *Conn {
	if c.stream != nil {
		return c.stream.Conn().(http2Conn).Conn
	}
	return c
}

// IsBlocked reports whether the client has cancelled too many requests, see [h2.Stream.IsBlocked].
func (c *Conn) IsBlocked() bool { return c.stream != nil && c.stream.IsBlocked() }

// onState follows the state in which fasthttp sees the connection.
func (c *Conn) onState(state fasthttp.ConnState) {
	switch state {
	case fasthttp.StateIdle:
		c.idle, c.isPipelined = true, true // until Read is called
		c.bodyUnread.Store(false)          // fasthttp has skipped the rest
	case fasthttp.StateActive:
		c.idle = false
	}
}

// SetReadDeadline sets the deadline of reads. While the connection is idle, the read returns early so that the
// connection can be parked.
func (c *Conn) SetReadDeadline(t time.Time) error {
	if c.idle {
		c.idleDeadline = t
		if parkAt := time.Now().Add(parkAfter); parkAt.Before(t) {
			t = parkAt
		}
	}
	return c.Conn.SetReadDeadline(t)
}

// Read reads from the client. If the next request does not come soon, Read returns io.EOF and the connection is
// parked.
func (c *Conn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		return c.readPeeked(b), nil
	}
	if c.readingBody != nil && hasParsedTrailers(c.readingBody) {
		return 0, problem.Trailers
	}
	if c.idle {
		c.isPipelined = false
		runtime.Gosched() // under load, the next request arrives while others run, and one system call finds it
	}
	n, err := c.Conn.Read(b)
	switch {
	case n > 0 && c.received:
	case n > 0:
		c.received = true
		if b[0] == http2Start[0] {
			return c.readStart(b, n)
		}
	case !isTimeout(err):
	case c.idle && time.Now().Before(c.idleDeadline):
		c.next.Store(parkConn)
		return 0, io.EOF
	case !c.received:
		// Browsers open connections speculatively. A 408 would look like the response to the request that they are just
		// about to send.
		return 0, io.EOF
	}
	return n, err
}

func (c *Conn) readPeeked(b []byte) int {
	n := copy(b, c.peeked)
	c.peeked = c.peeked[n:]
	return n
}

// ReadBody reads from the body stream of the request with the header h. It returns [problem.Trailers] after the first
// trailer line, without waiting for the others: fasthttp needs 100 bytes for each, and a client can send one in four
// bytes. Call [DropTrailers] after the request.
func (c *Conn) ReadBody(body io.Reader, h *fasthttp.RequestHeader, p []byte) (int, error) {
	if c.IsHTTP2() {
		return body.Read(p)
	}
	c.readingBody = h
	n, err := body.Read(p)
	c.readingBody = nil
	if err != nil && hasParsedTrailers(h) {
		return 0, problem.Trailers
	}
	return n, err
}

// hasParsedTrailers is also true while the trailer section is incomplete. fasthttp then drops the lines, but keeps
// their memory.
func hasParsedTrailers(h *fasthttp.RequestHeader) bool { return cap(h.PeekTrailerKeys()) > 0 }

// DropTrailers frees the memory of trailers, which fasthttp would keep for the next requests. It empties the header if
// there are any.
func DropTrailers(ctx *fasthttp.RequestCtx) {
	if hasParsedTrailers(&ctx.Request.Header) {
		ctx.Response.SkipBody = ctx.IsHead()
		ctx.Request.Header = fasthttp.RequestHeader{}
	}
}

// Write writes with the write timeout.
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

// ReadFrom sends a body of known length, and passes each part on at once.
func (c *Conn) ReadFrom(r io.Reader) (int64, error) { return buffers.Copy(c, r) }

// SendUntilClose calls send for a response whose body ends with the connection. If send fails, or if a shutdown closes
// the connection first, the client gets a reset. After an ordinary close, the body would look complete.
func (c *Conn) SendUntilClose(send func() error) {
	_ = c.socket.SetLinger(0) // if the connection is closed, send fails too
	if send() != nil {
		_ = c.socket.Close() // without the close_notify of TLS, which also means that the body is complete
		return
	}
	_ = c.socket.SetLinger(-1)
}

// CloseWrite ends this side of the connection. The client can still send.
func (c *Conn) CloseWrite() error {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		return secure.CloseWrite()
	}
	return c.socket.CloseWrite()
}

// Close closes the connection, unless Read has returned io.EOF to park it or to hand it over to HTTP/2.
func (c *Conn) Close() error {
	switch c.next.Swap(closeConn) {
	case serveHTTP2:
		go c.listener.serveHTTP2(c) // ends with the connection, at the latest in closeAll
		return nil
	case parkConn:
		if c.listener.park(c) {
			return nil
		}
	}
	defer c.listener.untrack(c)
	if abandon := c.abandonHijack.Swap(nil); abandon != nil {
		(*abandon)()
	}
	if c.bodyUnread.Load() && c.CloseWrite() == nil {
		c.linger()
	}
	c.waitUntilSent()
	setAckTimeout(c.socket, c.listener.writeTimeout)
	return c.Conn.Close()
}

// waitUntilSent waits, under the write timeout, until the kernel has sent the end of the response. The timeout of
// setAckTimeout would also drop a client that keeps reading with a small window, see TestCloseWaitsForASlowClient. It
// does not wait while the node stops, because fasthttp then closes idle connections one after the other.
func (c *Conn) waitUntilSent() {
	if c.timed.isInterrupted.Load() || !hasUnsent(c.socket) || c.listener.stopping.Load() || c.listener.isFull() {
		return
	}
	_ = c.CloseWrite()        // with TLS, this only sends close_notify
	_ = c.socket.CloseWrite() // the kernel wakes the write when the client acknowledges this
	_ = c.timed.writeRaw(func(uintptr) bool { return !hasUnsent(c.socket) })
}

// linger discards what the client still sends (lingering close). It ends early if other clients wait for a connection,
// or if the node stops.
func (c *Conn) linger() {
	start := time.Now()
	last := start // when data arrived
	for now := start; now.Sub(start) < lingerTime && now.Sub(last) < lingerPause; now = time.Now() {
		if c.listener.isFull() || (c.listener.stopping.Load() && now.Sub(start) >= time.Second) {
			return
		}
		_ = c.socket.SetReadDeadline(now.Add(time.Second))
		if n, err := io.Copy(io.Discard, c.socket); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		} else if n > 0 {
			last = time.Now()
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

// StayOpen must be called when a WebSocket or an event stream begins. Until EndRequest, the connection does not count
// for max_connections_per_client, because an office behind one address can have thousands of such streams.
func (c *Conn) StayOpen() { c.uncounted = c.listener.uncount(c) }

// EndRequest must be called after each request. bodyUnread means that the client may still be sending the body;
// Close needs to know. It ends CancelOnDisconnect.
func (c *Conn) EndRequest(bodyUnread bool) {
	c.bodyUnread.Store(bodyUnread)
	if key := c.uncounted; key.IsValid() && !c.IsHTTP2() {
		c.uncounted = netip.Addr{}
		c.listener.countAgain(c, key)
	}
	c.disconnect.mu.Lock()
	defer c.disconnect.mu.Unlock()
	c.disconnect.cancel = nil
}

// Hijack lets use take over the connection after the response headers. If it never gets that far, because the
// client has disconnected or the server stops, abandon is called instead.
func Hijack(ctx *fasthttp.RequestCtx, use func(client net.Conn), abandon func()) {
	conn := ConnOf(ctx) // ctx may be reused by then
	conn.abandonHijack.Store(&abandon)
	ctx.Hijack(func(client net.Conn) {
		if conn.abandonHijack.Swap(nil) != nil { // otherwise Close has called it
			_ = panics.Catch(&conn.listener.log, "", func() error { use(client); return nil })
		}
	})
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}
