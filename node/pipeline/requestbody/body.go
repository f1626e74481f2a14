// Package requestbody reads the body of a request, and bounds its size and the time that the client may take.
//
// A small body is always read completely, so that the request can be retried. A larger one is streamed, unless a retry,
// an unknown length, buffer_requests, a JSON field or a middleware needs all of it. Its buffer then grows as data
// arrives, and counts towards server.max_buffered_bytes through an [admission.Ticket].
//
// The package knows nothing about the steps of a request. Most of its tests are in tests/node/protocols and
// tests/node/virtual.
package requestbody

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/admission"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

const (
	// maxReplayableBody is the size in bytes up to which a body is buffered on every route, so that it can be sent
	// again.
	maxReplayableBody = server.MaxBufferedBody

	// maxMeasuredBody is the size, in bytes, up to which a body of unknown length is buffered, so that the upstream
	// gets a Content-Length. It is the default of max_body_bytes.
	maxMeasuredBody = 4 << 20

	// firstBuffer is the initial buffer size for a larger body, in bytes.
	firstBuffer = 64 << 10

	// maxBytesInTransit is an upper bound for the data that can still be unread when a client disconnects. It is more
	// than the socket buffers of the client and the gateway hold together.
	maxBytesInTransit = 16 << 20

	// minBodyRate is the rate, in bytes per second, below which a client is too slow.
	minBodyRate = 1 << 10

	// maxLead is how far ahead of minBodyRate a client can get while its body is buffered for its length. Otherwise, a
	// burst of 2 MiB would let it hold the buffer for half an hour, and a few clients could hold all buffers.
	maxLead = 30 * time.Second
)

// errStopped is the result of a read after [Body.Stop].
var errStopped = errors.New("the response is complete")

// Size returns the length of the request body, 0 for no body, and -1 if the length is not known.
func Size(r *fasthttp.Request) int {
	if size := r.Header.ContentLength(); size >= -1 {
		return size
	}
	return 0 // in fasthttp, -2 means "until the connection closes", which is impossible for a request body
}

// Body is the body of one request.
//
// If the server provides the body as a stream, [Body.Prepare] wraps that stream in the Body, which enforces the limits
// on size and time. The Body can also read ahead into a buffer, and Read returns the buffered bytes first.
// Once the whole body is in the buffer, the request can be retried.
//
// Any goroutine can call Stop during a Read.
type Body struct {
	request    *fasthttp.Request
	isPrepared bool

	// The remaining fields are only set if Prepare has found a stream. Middleware cannot add a stream later. So after
	// Prepare, they are valid whenever request.IsBodyStream is true.
	source   io.Reader // the server's stream
	conn     *server.Conn
	route    *routes.Route
	settings *routes.Settings

	size       int   // the Content-Length, or -1 if there is none
	maxBytes   int64 // the largest size that the route allows
	messages   grpc.MessageLimit
	read       int64       // bytes received so far
	sawEOF     bool        // source has returned io.EOF
	isReceived atomic.Bool // the whole body has arrived; an upload to an HTTP/2 upstream sets it in the background
	stopped    atomic.Bool // Stop was called

	waited      time.Duration // total time spent waiting for the client
	idleTimeout time.Duration // the longest time that one read may wait
	noMinRate   bool          // minBodyRate does not apply: the request is gRPC or the route has stream_requests

	cappedLead  time.Duration // how far the client is ahead of minBodyRate, if it can never save more than maxLead
	isMeasuring bool          // a body is being buffered for its length or its fields, so cappedLead applies

	buffered  []byte // the prefix that was read ahead
	bufferPos int    // how much of buffered Read has returned
	reserved  int    // bytes of memory reserved for buffered
	isShared  bool   // a middleware may keep buffered, so the next request must not reuse it

	admission *admission.Ticket // holds the reserved memory; is nil until [Body.BufferAsNeeded]

	peeked []byte // the byte after buffered, if [Body.isAtEnd] has read it

	whyNotKept string // why the request cannot be retried, for the access log; see [Body.bufferForRetries]
}

// Begin initializes the body of a request. It reads nothing yet.
func (b *Body) Begin(r *fasthttp.Request) { b.request = r }

// Prepare reads a small body completely, so that the request can be retried. A larger one stays a stream, under the
// limits of the route. format is the gRPC format of the request, or "". A second call does nothing.
func (b *Body) Prepare(conn *server.Conn, route *routes.Route, s *routes.Settings, format grpc.Format) error {
	if b.isPrepared {
		return nil
	}
	b.isPrepared = true

	r := b.request
	size := Size(r)

	// Native gRPC can send any number of messages, so max_body_bytes applies to each of them.
	var messages grpc.MessageLimit
	isGRPCStream := format == grpc.Native
	if isGRPCStream {
		messages.MaxBytes = route.Config.MaxBodyBytes
	}

	if !r.IsBodyStream() {
		if !messages.Accept(r.Body()) {
			return route.ErrBodyTooLarge
		}
		return nil
	}

	b.source = r.BodyStream()
	b.conn = conn
	b.route = route
	b.settings = s
	b.size = size
	b.maxBytes = int64(route.MaxBodySize(format))
	b.messages = messages
	b.idleTimeout = time.Duration(s.Server.ReadTimeoutMS) * time.Millisecond

	mustStream := route.Config.StreamRequests || isGRPCStream
	if mustStream {
		b.idleTimeout = time.Duration(route.Config.IdleTimeoutMS) * time.Millisecond
		b.noMinRate = true
	}

	isSmall := 0 <= size && size <= maxReplayableBody
	mayBeSmall := size < 0 && !mustStream
	if isSmall || mayBeSmall {
		b.buffered = slices.Grow(b.buffered, maxReplayableBody)
		isComplete, err := b.readAhead(maxReplayableBody, nil) // the buffer has room, so reserve no memory
		if err != nil {
			return err
		}
		if isComplete {
			r.SetBody(b.buffered)
			// Replace Transfer-Encoding: chunked with the length. Otherwise, a GET would be forwarded with that header,
			// but without the chunks.
			r.Header.SetContentLength(len(b.buffered))
			return nil
		}
	}

	r.SetBodyStream(b, size)
	return nil
}

// isDrained reports whether readClient has returned the last byte.
func (b *Body) isDrained() bool { return b.sawEOF && len(b.peeked) == 0 }

// Read implements [io.Reader]. It returns the buffered prefix first, and then reads from the client.
func (b *Body) Read(p []byte) (int, error) {
	if b.bufferPos < len(b.buffered) {
		n := copy(p, b.buffered[b.bufferPos:])
		b.bufferPos += n
		return n, nil
	}

	b.dropPrefix()
	return b.readClient(p)
}

// readClient reads once from the connection, and enforces the limits on size and time.
func (b *Body) readClient(p []byte) (int, error) {
	if len(b.peeked) > 0 {
		n := copy(p, b.peeked)
		b.peeked = b.peeked[n:]
		return n, nil
	}
	if b.sawEOF {
		return 0, io.EOF
	}

	start := time.Now()
	deadline := start.Add(b.timeout())
	_ = b.conn.SetReadDeadline(deadline)
	// Stop interrupts reads with a deadline in the past, which the line above may have overwritten. So check for Stop
	// after setting the deadline, not before.
	if b.stopped.Load() {
		return 0, errStopped
	}

	n, err := b.source.Read(p)
	took := time.Since(start)
	b.waited += took
	b.cappedLead = min(b.cappedLead+timeAtMinRate(int64(n))-took, maxLead)
	// Yield the CPU. Otherwise, a client that sends many small chunks delays other requests by seconds.
	runtime.Gosched()
	b.read += int64(n)
	if b.read == int64(b.size) {
		b.isReceived.Store(true)
	}

	switch {
	case b.stopped.Load():
		return 0, errStopped
	case b.read > b.maxBytes, !b.messages.Accept(p[:n]):
		return 0, &proxy.BodyError{Err: b.route.ErrBodyTooLarge}
	case err == nil:
		return n, nil
	case errors.Is(err, io.EOF) && (b.size < 0 || b.read == int64(b.size)):
		b.sawEOF = true
		b.isReceived.Store(true)
		return n, io.EOF
	case time.Now().Before(deadline):
		return 0, &proxy.BodyError{Err: b.settings.ExplainReadError(classifyBodyError(err))}
	default:
		return 0, &proxy.BodyError{Err: b.explainTimeout()}
	}
}

// timeout returns how long the next read may take.
//
// It is idleTimeout, minus the time by which the client lags behind minBodyRate. For example, 2 KiB should take 2 s. If
// they have taken 5 s, the next read gets idleTimeout minus 3 s. Only the time spent in reads counts against the
// client, not the time in which the request waits for something else.
func (b *Body) timeout() time.Duration {
	if b.noMinRate {
		return b.idleTimeout
	}

	lead := timeAtMinRate(b.read) - b.waited
	if b.isMeasuring {
		lead = b.cappedLead
	}
	return b.idleTimeout + min(lead, 0)
}

// timeAtMinRate returns how long size bytes take at minBodyRate.
func timeAtMinRate(size int64) time.Duration {
	return time.Duration(size) * (time.Second / minBodyRate)
}

// explainTimeout returns the error for a read that has missed its deadline.
func (b *Body) explainTimeout() error {
	if b.noMinRate {
		return problem.RequestTimeout.Because("%s is %d",
			b.route.Setting("idle_timeout_ms"), b.route.Config.IdleTimeoutMS)
	}
	return problem.RequestTimeout.Because("%s is %d, and after it a body needs %d bytes per second",
		setting.Path("server.read_timeout_ms"), b.settings.Server.ReadTimeoutMS, minBodyRate)
}

// classifyBodyError translates the error of a read that has failed before its deadline.
func classifyBodyError(err error) error {
	var netErr net.Error

	switch {
	case errors.Is(err, problem.Trailers):
		return err
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &netErr):
		return fmt.Errorf("client disconnected: %w", context.Canceled)
	}
	return problem.BadRequest
}

// Stop interrupts a Read in progress, and makes all later reads from the client fail.
func (b *Body) Stop() {
	b.stopped.Store(true)
	if b.conn != nil {
		_ = b.conn.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past interrupts the read
	}
}

// IsUnread reports whether the client may still be sending the body.
func (b *Body) IsUnread() bool {
	if b.source != nil { // b.request may have lost its stream when it was forwarded
		return b.size != 0 && !b.isReceived.Load()
	}
	return b.request.IsBodyStream()
}

// IsInterrupted reports whether Stop has ended an upload halfway. An HTTP/1.1 connection must be closed then.
func (b *Body) IsInterrupted() bool { return b.stopped.Load() && b.IsUnread() }

// BytesReceived returns how much of the body has been read.
func (b *Body) BytesReceived() int64 {
	if !b.request.IsBodyStream() && b.read == 0 {
		return int64(len(b.request.Body()))
	}
	return b.read
}

// Waited returns the total time spent waiting for the client.
func (b *Body) Waited() time.Duration { return b.waited }

// ReusableBuffer returns the emptied buffer of b for [Body.Reuse], or nil if it is large or still in use.
func (b *Body) ReusableBuffer() []byte {
	if b.isShared || cap(b.buffered) > maxReplayableBody {
		return nil
	}
	return b.buffered[:0]
}

// Reuse gives a new Body the buffer of an earlier request.
func (b *Body) Reuse(buffer []byte) { b.buffered = buffer }
