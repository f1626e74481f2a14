package transport

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// minAbandonedWait tells a client that gives up on a slow server from one that no longer needs its response. If it has
// waited this long, or for half of the attempt's time, that counts as a timeout of the HTTP/2 connection. The second
// case is for gRPC clients, which cancel a call at their deadline, often just before the gateway does.
const minAbandonedWait = time.Second

// ErrRequestTooLarge is the [Result.Err] for the outcome [RequestTooLarge].
var ErrRequestTooLarge = errors.New("request header is too large for the upstream")

// http2 sends each request as a stream of a connection that other requests use too.
type http2 struct {
	options Options
	conns   atomic.Pointer[[]*http2Conn] // replaced, never modified
	maxIdle atomic.Int64                 // the current [Options.MaxIdle], in nanoseconds
}

// NewHTTP2 returns a transport for HTTP/2 with prior knowledge (RFC 9113 section 3.3).
func NewHTTP2(o Options) Transport {
	t := &http2{options: o}
	t.conns.Store(new([]*http2Conn))
	t.maxIdle.Store(int64(o.MaxIdle))
	return t
}

func (t *http2) IdleConns() int { return 0 }

func (t *http2) SetMaxIdle(maxIdle time.Duration) {
	t.maxIdle.Store(int64(maxIdle))
	t.Close()
}

// Close makes each connection close after its last request. It skips a connection that is still being opened, which
// closes later because of its idle timeout.
func (t *http2) Close() {
	for _, c := range *t.conns.Load() {
		if isClosed(c.opened) && c.err == nil {
			c.client.Close()
		}
	}
}

func (t *http2) RoundTrip(ctx context.Context, req Request, resp *fasthttp.Response) Result {
	remaining := time.Until(req.Deadline)
	if remaining <= 0 {
		return Result{Outcome: TimedOut, Err: fasthttp.ErrTimeout, wroteNothing: true}
	}

	rewrite.ResetResponse(resp)
	resp.SkipBody = req.Header.IsHead()

	// Send a large buffered body as a stream, so that the response can be read during the upload. Use a copy of the
	// request for that, because the caller needs the original body for retries.
	dependsOnClient := req.IsBodyStream()
	if req.hasLargeBuffer() {
		streamed := new(fasthttp.Request)
		req.Header.CopyTo(&streamed.Header)
		streamed.SetBodyStream(bytes.NewReader(req.Body()), len(req.Body()))
		req.Request = streamed
		req.StopBody = func() {}
	}

	stream, err := t.openStream(ctx, &req)
	if errors.Is(err, ErrRequestTooLarge) {
		return Result{Outcome: RequestTooLarge, Err: err, wroteNothing: true}
	}
	if err != nil {
		return dialFailure(err, req.Deadline)
	}
	connectTime := remaining - time.Until(req.Deadline)

	stream.SetHeaderDeadline(req.Deadline)
	stream.stopWatching = context.AfterFunc(ctx, stream.Abort)
	stream.dependsOnClient = dependsOnClient
	if req.IsBodyStream() {
		stream.upload = t.startUpload(stream, req, remaining)
	}

	result := stream.receive(&req, resp)
	result.ConnectTime = connectTime

	hasFailed := result.Outcome != Answered || result.Status >= fasthttp.StatusInternalServerError
	if hasFailed {
		waited := remaining - connectTime - time.Until(req.Deadline)
		wasCanceledEarly := errors.Is(ctx.Err(), context.Canceled) && waited < min(minAbandonedWait, remaining/2)
		if !wasCanceledEarly {
			stream.conn.lifetime.recordFailure(req.IsRetry)
		}
	}

	if result.Body != nil {
		return result // the caller closes the stream
	}

	// If the request failed because the client's body could not be read, report that instead. Close waits for the
	// upload, so its error is known then.
	stream.Close()
	if err := stream.uploadError(); err != nil && result.Outcome != Answered {
		return Result{Outcome: ClientBodyFailed, Err: err}
	}
	return result
}

// http2Stream is one round trip. It is also the [Body] of its response, which can be read while the request is still
// being sent.
type http2Stream struct {
	*h2.ClientStream
	ctx          context.Context // of the round trip
	conn         *http2Conn
	upload       *upload // nil unless the request has a streamed or large body
	idleTimeout  time.Duration
	stopWatching func() bool // stops watching the round trip's context

	dependsOnClient bool // the upload reads from the client, and not from memory
}

// receive reads the header of a response, and its body if that is small.
func (s *http2Stream) receive(req *Request, resp *fasthttp.Response) Result {
	h := &resp.Header
	for {
		if err := s.ReadNextHeader(h); err != nil {
			return s.failure(err)
		}
		if h.StatusCode() >= fasthttp.StatusOK {
			break
		}
		passInterim(req.Interim, h)
	}
	if err := header.CheckResponse(h); err != nil {
		return s.failure(err)
	}

	status := h.StatusCode()
	size := h.ContentLength()
	result := Result{Outcome: Answered, Status: cmp.Or(grpc.HTTPStatus(h), status)}

	switch {
	case size == 0, resp.SkipBody, status == fasthttp.StatusNoContent, status == fasthttp.StatusNotModified:
		// There is no body.

	case size < 0, size > MaxBufferedBody, s.dependsOnClient, req.AlwaysStream:
		result.Body = s

	default:
		_ = s.SetReadDeadline(req.Deadline)
		body := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead)) // with less room, ReadFrom would reallocate
		if _, err := body.ReadFrom(s.ClientStream); err != nil {
			return s.failure(err)
		}
		s.CopyTrailers(h)
		resp.SetBodyRaw(body.Bytes())
	}
	return result
}

// failure classifies an error that occurred before the response was complete.
func (s *http2Stream) failure(err error) Result {
	isUpload := s.dependsOnClient
	switch {
	case errors.Is(err, h2.ErrNotProcessed):
		return Result{Outcome: FailedBeforeWrite, StaleConn: true, Inconclusive: isUpload, Err: err}
	case errors.Is(err, h2.ErrWindowInUse):
		return Result{Outcome: TimedOut, Inconclusive: true, Err: err}
	case errors.Is(err, header.ErrResponseTooLarge):
		return Result{Outcome: HeaderTooLarge, Inconclusive: true, Err: err}
	case isTimeout(err):
		// During an upload, the upstream may be waiting for the rest of the request.
		isStillUploading := isUpload && !isClosed(s.upload.done)
		return Result{Outcome: TimedOut, Inconclusive: isStillUploading, Err: err}
	}

	return Result{
		Outcome:      FailedBeforeResponse,
		StaleConn:    errors.Is(err, h2.ErrConnectionEnded) && s.IsReused(),
		Inconclusive: isUpload || errors.Is(err, h2.ErrRejected),
		Err:          err,
	}
}

// Read waits for the next part of the response. It times out only if neither the upstream nor the client has sent
// anything for the idle timeout.
func (s *http2Stream) Read(p []byte) (int, error) {
	for {
		_ = s.SetReadDeadline(time.Now().Add(s.idleTimeout))
		n, err := s.ClientStream.Read(p)
		if n == 0 && isTimeout(err) && s.isUploadActive() {
			continue
		}

		// Clients routinely cancel streams, which says nothing about the server.
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(s.ctx.Err(), context.Canceled) {
			s.recordLateFailure()
			err = cmp.Or(s.uploadError(), err) // a failed upload resets the stream, and err does not say why
		}
		return n, err
	}
}

// uploadError returns a *[BodyError] if reading the client's body has failed so far, and otherwise nil.
func (s *http2Stream) uploadError() error {
	if s.upload == nil {
		return nil
	}
	if err := s.upload.err.Load(); err != nil {
		return err
	}
	return nil
}

// recordLateFailure records a failure after the response header. No further try can follow it.
func (s *http2Stream) recordLateFailure() {
	const isRetry = false
	s.conn.lifetime.recordFailure(isRetry)
}

// isUploadActive reports whether the request body has made progress within the idle timeout.
func (s *http2Stream) isUploadActive() bool {
	if s.upload == nil {
		return false
	}
	lastRead := time.Unix(0, s.upload.lastRead.Load())
	return time.Since(lastRead) < s.idleTimeout
}

// CopyTrailers implements [Body]. A gRPC server can report its failure as late as in the trailers.
func (s *http2Stream) CopyTrailers(to *fasthttp.ResponseHeader) {
	s.ClientStream.CopyTrailers(to)

	if grpc.HTTPStatus(to) >= fasthttp.StatusInternalServerError {
		s.recordLateFailure()
	}
}

func (s *http2Stream) WaitForUpload() {
	if s.upload != nil {
		<-s.upload.done
	}
}

// Close closes the stream, stops its upload, and waits for the upload to return.
func (s *http2Stream) Close() {
	s.stopWatching()

	// An incomplete stream is reset, and keeps counting toward its client's maxStreamsPerClient. Servers close a
	// connection after too many resets, so this limits the resets that one client can cause on a shared connection.
	isComplete := s.ClientStream.Close()
	if isComplete {
		s.conn.leave(s.Client)
	}

	if s.upload != nil {
		s.upload.stop()
		<-s.upload.done
	}
}

// upload sends a request body while the response is received.
type upload struct {
	body      io.Reader
	stop      func() // interrupts a Read of body
	stream    *http2Stream
	timeLimit time.Duration // the time allowed for the response header; restarts with each part from the client
	lastRead  atomic.Int64  // Unix time in nanoseconds
	done      chan struct{}
	err       atomic.Pointer[BodyError] // from reading the client's body; is set before that resets the stream
}

// startUpload sends the body of req in the background.
func (t *http2) startUpload(s *http2Stream, req Request, timeLimit time.Duration) *upload {
	u := &upload{
		body:      req.BodyStream(),
		stop:      req.StopBody,
		stream:    s,
		timeLimit: timeLimit,
		done:      make(chan struct{}),
	}

	go func() {
		defer close(u.done)

		// u.Read keeps an error of the client's body. If the upstream has failed, reading the response reports that.
		err := panics.Catch(t.options.log, req.ID, func() error { return s.SendBody(u, req.IdleTimeout) })
		if errors.Is(err, panics.ErrPanic) {
			u.err.Store(&BodyError{Err: err})
			s.Abort()
		}
	}()
	return u
}

// Read reads from the request body and records the progress. If the body comes from the client, each read also
// postpones the deadline for the response header.
func (u *upload) Read(p []byte) (int, error) {
	n, err := u.body.Read(p)
	if bodyErr, ok := errors.AsType[*BodyError](err); ok {
		u.err.Store(bodyErr)
	}

	now := time.Now()
	u.lastRead.Store(now.UnixNano())
	if u.stream.dependsOnClient {
		u.stream.SetHeaderDeadline(now.Add(u.timeLimit))
	}
	return n, err
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
