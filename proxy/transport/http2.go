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

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// ErrRequestTooLarge is the error of the outcome [RequestTooLarge].
var ErrRequestTooLarge = errors.New("request header is too large for the upstream")

// http2 sends each request as a stream of a connection that other requests use too.
type http2 struct {
	options Options
	conns   atomic.Pointer[[]*http2Conn] // replaced, never modified
}

// NewHTTP2 returns a transport for HTTP/2 with prior knowledge (RFC 9113 section 3.3).
func NewHTTP2(o Options) Transport {
	t := &http2{options: o}
	t.conns.Store(new([]*http2Conn))
	return t
}

func (t *http2) IdleConns() int { return 0 }

// Close lets the connections end with their last requests. One that is being opened ends when it is idle.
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
	dependsOnClient := req.IsBodyStream()
	if req.hasLargeBuffer() {
		streamed := new(fasthttp.Request) // the caller keeps its request for retries
		req.Header.CopyTo(&streamed.Header)
		streamed.SetBodyStream(bytes.NewReader(req.Body()), len(req.Body()))
		req.Request = streamed
		req.StopBody = func() {}
	}
	s, err := t.openStream(ctx, &req)
	if errors.Is(err, ErrRequestTooLarge) {
		return Result{Outcome: RequestTooLarge, Err: err, wroteNothing: true}
	} else if err != nil {
		return dialFailure(err, req.Deadline)
	}
	s.SetHeaderDeadline(req.Deadline)
	s.stopWatching = context.AfterFunc(ctx, s.Abort)
	s.dependsOnClient = dependsOnClient
	if req.IsBodyStream() {
		s.upload = t.startUpload(s, req, remaining)
	}
	result := s.receive(&req, resp)
	if result.Body == nil {
		s.Close()
		if result.Outcome != Answered && s.upload != nil && s.upload.err != nil {
			return Result{Outcome: ClientBodyFailed, Err: s.upload.err}
		}
	}
	return result
}

// http2Stream is one round trip, and the [Body] of its response. The request may still be sent while that is read.
type http2Stream struct {
	*h2.ClientStream
	conn         *http2Conn
	ownsConn     bool    // conn is only for this stream
	upload       *upload // nil: the request has no streamed or large body
	idleTimeout  time.Duration
	stopWatching func() bool // stops watching the context of the round trip

	dependsOnClient bool // upload reads from the client, and not from memory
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
	status := h.StatusCode()
	size := h.ContentLength()
	result := Result{Outcome: Answered, Status: cmp.Or(grpc.HTTPStatus(h), status)}
	switch {
	case size == 0, resp.SkipBody, status == fasthttp.StatusNoContent, status == fasthttp.StatusNotModified:
	case size < 0, size > MaxBufferedBody, s.dependsOnClient, req.AlwaysStream:
		result.Body = s
	default:
		_ = s.SetReadDeadline(req.Deadline)
		whole := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
		if _, err := whole.ReadFrom(s.ClientStream); err != nil {
			return s.failure(err)
		}
		s.CopyTrailers(h)
		resp.SetBodyRaw(whole.Bytes())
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
	case errors.Is(err, h2.ErrHeaderTooLarge):
		return Result{Outcome: HeaderTooLarge, Inconclusive: true, Err: err}
	case isTimeout(err): // the upstream may wait for the rest of the request
		return Result{Outcome: TimedOut, Inconclusive: isUpload && !isClosed(s.upload.done), Err: err}
	}
	return Result{
		Outcome:      FailedBeforeResponse,
		StaleConn:    errors.Is(err, h2.ErrConnectionEnded) && s.IsReused(),
		Inconclusive: isUpload || errors.Is(err, h2.ErrRejected),
		Err:          err,
	}
}

// Read waits for the next part, as long as either side sends something within the idle timeout.
func (s *http2Stream) Read(p []byte) (int, error) {
	for {
		_ = s.SetReadDeadline(time.Now().Add(s.idleTimeout))
		n, err := s.ClientStream.Read(p)
		if n > 0 || !isTimeout(err) || s.upload == nil || time.Since(time.Unix(0, s.upload.lastRead.Load())) >= s.idleTimeout {
			return n, err
		}
	}
}

func (s *http2Stream) WaitForUpload() {
	if s.upload != nil {
		<-s.upload.done
	}
}

// Close ends the stream and its upload.
func (s *http2Stream) Close() {
	s.stopWatching()
	if isComplete := s.ClientStream.Close(); isComplete {
		s.conn.leave(s.Client)
	}
	if s.ownsConn {
		s.conn.client.Close() // not earlier, because a server may take the GOAWAY as the end of open streams too
	}
	if s.upload != nil {
		s.upload.stop()
		<-s.upload.done
	}
}

// upload sends a request body while the response is received.
type upload struct {
	body      io.Reader
	stop      func() // ends a Read of body
	stream    *http2Stream
	timeLimit time.Duration // for the response header; it restarts with each part from the client
	lastRead  atomic.Int64  // Unix time in nanoseconds
	done      chan struct{}
	err       *BodyError // from reading the client's body; valid when done is closed
}

func (t *http2) startUpload(s *http2Stream, req Request, timeLimit time.Duration) *upload {
	u := &upload{body: req.BodyStream(), stop: req.StopBody, stream: s, timeLimit: timeLimit, done: make(chan struct{})}
	go func() {
		defer close(u.done)
		err := panics.Catch(t.options.log, req.ID, func() error { return s.SendBody(u, req.IdleTimeout) })
		if errors.Is(err, panics.ErrPanic) {
			s.Abort()
			err = &BodyError{Err: err}
		}
		errors.As(err, &u.err) // the response shows errors of the upstream
	}()
	return u
}

func (u *upload) Read(p []byte) (int, error) {
	n, err := u.body.Read(p)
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
