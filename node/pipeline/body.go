package pipeline

import (
	"cmp"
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
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
)

const (
	// maxReplayableBody is the size up to which a body is read completely on every route.
	maxReplayableBody = server.MaxBufferedBody

	// firstBuffer is the initial buffer size for a larger body, in bytes.
	firstBuffer = 64 << 10

	// minBodyRate is the rate, in bytes per second, below which a client is too slow.
	minBodyRate = 1 << 10
)

// bodySize returns the length of the request body, 0 for no body, and -1 if the length is not known.
func bodySize(r *fasthttp.Request) int {
	if size := r.Header.ContentLength(); size >= -1 {
		return size
	}
	return 0 // fasthttp: until the connection closes, which no request body does
}

// isBodyUnread reports whether the client may still be sending the body.
func (req *request) isBodyUnread() bool {
	if body := &req.body; body.source != nil { // the request may have lost its stream when it was forwarded
		return !body.ended.Load() && (body.size < 0 || body.read < int64(body.size))
	}
	return req.http.Request.IsBodyStream() || server.IsBodyWithheld(&req.http.Request)
}

// prepareBody reads small bodies completely, so that the request can be retried. Larger ones are streamed.
func (req *request) prepareBody() error {
	if req.body.isPrepared {
		return nil
	}
	req.body.isPrepared = true
	r := &req.http.Request
	if server.IsBodyWithheld(r) {
		return req.route.ErrBodyTooLarge // for the configuration that was in use when the request arrived
	}
	size := bodySize(r)
	format := req.grpc()
	messages := grpc.MessageLimit{}
	isGRPCStream := format == grpc.Native
	if isGRPCStream {
		messages.MaxBytes = req.route.Config.MaxBodyBytes
	}
	if !r.IsBodyStream() {
		if !messages.Accept(r.Body()) {
			return req.route.ErrBodyTooLarge
		}
		return nil
	}
	body := &req.body
	*body = requestBody{
		isPrepared:  true,
		source:      r.BodyStream(),
		header:      &r.Header,
		conn:        req.conn,
		route:       req.route,
		server:      &req.snapshot.Config.Server,
		size:        size,
		maxBytes:    int64(req.route.MaxBodySize(format)),
		messages:    messages,
		buffered:    body.buffered[:0],
		idleTimeout: time.Duration(req.snapshot.Config.Server.ReadTimeoutMS) * time.Millisecond,
	}
	streams := req.route.Config.StreamRequests || isGRPCStream
	if streams {
		body.idleTimeout = time.Duration(req.route.Config.IdleTimeoutMS) * time.Millisecond
		body.noMinRate = true
	}
	if (size < 0 && !streams) || (0 <= size && size <= maxReplayableBody) {
		body.buffered = slices.Grow(body.buffered, maxReplayableBody)
		complete, err := body.readAhead(maxReplayableBody, nil)
		if err != nil {
			return err
		}
		if complete {
			r.SetBody(body.buffered)
			r.Header.SetContentLength(len(body.buffered)) // otherwise, a GET would announce chunks that never follow
			return nil
		}
	}
	r.SetBodyStream(body, size)
	return nil
}

// keepBodyForRetries reads a larger body completely if the route may retry the request. If the body is too large, or
// there is no memory for it, it stays a stream and is sent once.
func (req *request) keepBodyForRetries() error {
	r := &req.http.Request
	body := &req.body
	retry := &req.route.Config.Retry
	if !r.IsBodyStream() || retry.Attempts == 0 || !slices.Contains(retry.Methods, req.Method) {
		return nil
	}
	if body.noMinRate {
		body.whyNotKept = "the route streams request bodies: it has stream_requests: true, or the request is gRPC"
		return nil
	}
	var complete bool
	var err error
	if before := body.waited; body.size <= retry.MaxBodyBytes {
		// One extra byte, to detect the end of a chunked body.
		complete, err = body.readAhead(retry.MaxBodyBytes+1, req.ReserveMemory)
		req.postponeDeadline(body.waited - before)
	}
	switch {
	case errors.Is(err, problem.Overloaded):
		body.whyNotKept = fmt.Sprintf(noMemory, maxBuffered, req.snapshot.Config.Server.MaxBufferedBytes)
	case err != nil:
		return err
	case !complete:
		body.whyNotKept = fmt.Sprintf("the body is too large; %s.retry.max_body_bytes is %d", req.route.Key, retry.MaxBodyBytes)
	default:
		r.SetBodyRaw(body.buffered)
		r.Header.SetContentLength(len(body.buffered))
	}
	return nil
}

// requestBody is a streamed request body. It bounds the size, and the time that the client may take.
type requestBody struct {
	isPrepared bool // see [request.prepareBody]; the other fields are only set if the body is a stream

	source io.Reader
	header *fasthttp.RequestHeader
	conn   *server.Conn
	route  *routes.Route
	server *config.Server

	size     int // -1: unknown
	maxBytes int64
	messages grpc.MessageLimit
	read     int64
	ended    atomic.Bool // read concurrently with the upload

	waited      time.Duration // total time spent waiting for the client
	idleTimeout time.Duration // between two reads
	noMinRate   bool          // minBodyRate does not apply

	buffered  []byte // the prefix that was read before forwarding
	reserved  int    // bytes reserved for buffered
	bufferPos int
	isShared  bool // a middleware may keep buffered, so the next request must not reuse it
	stopped   atomic.Bool

	whyNotKept string // for the access log, see [request.keepBodyForRetries]
}

// readAhead reads until limit bytes are buffered, and reports whether that is the whole body. The buffer
// grows with what arrives, so that an announced size alone uses no memory. Before it does, reserve is
// called with the additional bytes.
func (b *requestBody) readAhead(limit int, reserve func(bytes int) error) (complete bool, err error) {
	if b.size >= 0 {
		limit = min(limit, b.size)
	}
	for len(b.buffered) < limit && !b.ended.Load() {
		if len(b.buffered) == cap(b.buffered) {
			grown := min(max(2*len(b.buffered), firstBuffer), limit)
			if err := reserve(grown - b.reserved); err != nil {
				return false, err
			}
			b.buffered = append(make([]byte, 0, grown), b.buffered...)
			b.reserved = grown
		}
		n, err := b.readClient(b.buffered[len(b.buffered):min(cap(b.buffered), limit)])
		b.buffered = b.buffered[:len(b.buffered)+n]
		if err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
	}
	return b.ended.Load() || len(b.buffered) == b.size, nil
}

const (
	maxBuffered = setting.Path("server.max_buffered_bytes")
	noMemory    = "buffered bodies need too much memory; %s is %d, and one client can use a quarter of it"
)

// ReserveMemory takes bytes from server.max_buffered_bytes until the request ends.
func (req *request) ReserveMemory(bytes int) error {
	if req.pipeline.bodyMemory.Acquire(req.limitAddr, bytes) != nil {
		return problem.Overloaded.Because(noMemory, maxBuffered, req.snapshot.Config.Server.MaxBufferedBytes)
	}
	req.held.memory += bytes
	return nil
}

// reserveOwnBody takes the memory for a large response that the gateway has built, until it is sent. If there is none,
// the client gets a short error instead.
func (req *request) reserveOwnBody() {
	resp := &req.http.Response
	memory := req.pipeline.bodyMemory
	client := req.limitAddr
	isOwn := req.outcome.err != nil || req.outcome.denial != nil || req.label == "/openapi.json" ||
		(req.route != nil && req.route.Response != nil)
	if !isOwn || resp.IsBodyStream() || len(resp.Body()) <= server.MaxBufferedBody {
		return
	}
	if size := len(resp.Body()); memory.Acquire(client, size) == nil {
		req.afterSend(func() { memory.Release(client, size) })
		return
	}
	if req.outcome.err == nil {
		req.outcome.hasFailed = true
	}
	req.respondWithError(cmp.Or(req.outcome.err, problem.Overloaded.Because(noMemory, maxBuffered, memory.Limit().Total)))
	resp.Header.SetContentType(problem.ContentType) // instead of error_pages
	resp.SetBodyRaw(problemOf(req.outcome.err).Body(req.id))
}

func (req *request) releaseMemory() {
	if req.held.memory > 0 {
		req.pipeline.bodyMemory.Release(req.limitAddr, req.held.memory)
	}
}

// Read implements [io.Reader].
func (b *requestBody) Read(p []byte) (int, error) {
	if b.bufferPos < len(b.buffered) {
		n := copy(p, b.buffered[b.bufferPos:])
		b.bufferPos += n
		return n, nil
	}
	return b.readClient(p)
}

// Waited implements [gate.Upload].
func (b *requestBody) Waited() (waited time.Duration, isComplete bool) {
	if !b.ended.Load() {
		return 0, false
	}
	return b.waited, true // it no longer changes
}

var errStopped = errors.New("the response is complete")

// Stop ends a Read in progress, and all later ones. Any goroutine can call it.
func (b *requestBody) Stop() {
	b.stopped.Store(true)
	if b.conn != nil {
		_ = b.conn.Conn.SetReadDeadline(time.Unix(1, 0))
	}
}

func (b *requestBody) readClient(p []byte) (int, error) {
	if b.ended.Load() {
		return 0, io.EOF
	}
	start := time.Now()
	deadline := start.Add(b.timeout())
	_ = b.conn.SetReadDeadline(deadline)
	if b.stopped.Load() {
		return 0, errStopped
	}
	n, err := b.conn.ReadBody(b.source, b.header, p)
	b.waited += time.Since(start)
	runtime.Gosched() // otherwise a client that sends many small chunks delays the requests of others by seconds
	b.read += int64(n)
	switch {
	case b.stopped.Load():
		return 0, errStopped
	case b.read > b.maxBytes, !b.messages.Accept(p[:n]):
		return 0, &proxy.BodyError{Err: b.route.ErrBodyTooLarge}
	case err == nil:
		return n, nil
	case errors.Is(err, io.EOF) && (b.size < 0 || b.read == int64(b.size)):
		b.ended.Store(true)
		if server.HasTrailers(b.header) {
			return 0, &proxy.BodyError{Err: problem.Trailers}
		}
		return n, io.EOF
	case time.Now().Before(deadline):
		return 0, &proxy.BodyError{Err: explainReadError(classifyBodyError(err), b.server)}
	case b.noMinRate:
		return 0, &proxy.BodyError{Err: problem.RequestTimeout.Because("%s is %d", b.route.Setting("idle_timeout_ms"), b.route.Config.IdleTimeoutMS)}
	}
	const tooSlow = "%s is %d, and after it a body needs %d bytes per second"
	return 0, &proxy.BodyError{Err: problem.RequestTimeout.Because(tooSlow, setting.Path("server.read_timeout_ms"), b.server.ReadTimeoutMS, minBodyRate)}
}

// timeout returns how long the next read may take. The time in which the request waits for something else does not
// count against the client.
func (b *requestBody) timeout() time.Duration {
	if b.noMinRate {
		return b.idleTimeout
	}
	return b.idleTimeout + min(time.Duration(b.read)*(time.Second/minBodyRate)-b.waited, 0)
}

func classifyBodyError(err error) error {
	var netErr net.Error
	var small *fasthttp.ErrSmallBuffer
	switch {
	case errors.Is(err, problem.Trailers):
		return err
	case errors.As(err, &small):
		return problem.HeadersTooLarge // trailers
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &netErr):
		return fmt.Errorf("client disconnected: %w", context.Canceled)
	}
	return problem.BadRequest
}
