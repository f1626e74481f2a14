package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/h2"
)

// roundTripHTTP2 sends the request as a stream of a connection that others use too.
func (b *backend) roundTripHTTP2(ex *Exchange, deadline time.Time) attemptResult {
	remaining := time.Until(deadline)
	if remaining <= 0 {
		return attemptResult{outcome: timedOut, err: fasthttp.ErrTimeout}
	}
	b.pool.backends.clearResponse(ex.Response)
	ex.Response.SkipBody = ex.outbound.Header.IsHead()
	ex.translateGRPCWeb()
	open := b.openStream
	if hasConnectionAuth(&ex.outbound.Header) {
		open = b.openOnlyStream
	}
	s, err := open(ex, deadline)
	if errors.Is(err, ErrHeaderTooLarge) {
		return attemptResult{outcome: requestTooLarge, err: err}
	}
	if err != nil {
		result := notConnected(err, deadline)
		result.inconclusive = b.isLocalError(err)
		return result
	}
	s.SetHeaderDeadline(deadline)
	ex.keepConn = context.AfterFunc(ex.ctx, s.Abort)
	body := &http2Body{stream: s, idleTimeout: ex.upstream.idleTimeout}
	if ex.outbound.IsBodyStream() {
		body.upload = startUpload(ex, s, remaining)
	}
	result := body.receive(ex, deadline)
	if result.connInUse {
		body.release = b.countOpenResponse(ex)
		if ex.grpcWeb != "" {
			ex.translateResponse(body)
		} else {
			setBody(ex, body)
		}
		return result
	}
	if ex.grpcWeb != "" && result.outcome == answered {
		ex.translateResponse(nil)
	}
	ex.keepConn()
	s.Close()
	if err := body.upload.stop(); result.outcome != answered && err != nil {
		result = attemptResult{outcome: clientBodyFailed, err: err}
	}
	return result
}

// http2Body is the body of a response over HTTP/2. The request may still be sent at the same time.
type http2Body struct {
	stream      *http2Stream
	upload      *upload // nil: the request is complete
	idleTimeout time.Duration
	release     func()
}

// receive reads the header of a response, and its body if that is small.
func (b *http2Body) receive(ex *Exchange, deadline time.Time) attemptResult {
	header := &ex.Response.Header
	for isFinal := false; !isFinal; {
		if err := b.stream.ReadNextHeader(header); err != nil {
			return b.headerError(err)
		}
		if isFinal = header.StatusCode() >= fasthttp.StatusOK; !isFinal {
			ex.passInterim(header)
		}
	}
	status, size := header.StatusCode(), header.ContentLength()
	result := attemptResult{outcome: answered, status: status}
	if translated := grpc.HTTPStatus(header); translated != 0 {
		result.status = translated
	}
	switch {
	case size == 0, ex.Response.SkipBody, status == fasthttp.StatusNoContent, status == fasthttp.StatusNotModified:
	case size < 0, size > maxBufferedBody, b.upload != nil, ex.grpcWeb != "":
		result.connInUse = true
	default:
		_ = b.stream.SetReadDeadline(deadline)
		whole := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
		if _, err := whole.ReadFrom(b.stream); err != nil {
			return b.headerError(err)
		}
		b.stream.CopyTrailers(header)
		ex.Response.SetBodyRaw(whole.Bytes())
	}
	return result
}

// headerError classifies an error that occurred before the response was complete.
func (b *http2Body) headerError(err error) attemptResult {
	isUpload := b.upload != nil
	switch {
	case errors.Is(err, h2.ErrNotProcessed):
		return attemptResult{outcome: failedBeforeWrite, staleConn: true, inconclusive: isUpload, err: err}
	case errors.Is(err, h2.ErrWindowInUse):
		return attemptResult{outcome: timedOut, inconclusive: true, err: err}
	case errors.Is(err, h2.ErrHeaderTooLarge):
		return attemptResult{outcome: headerTooLarge, inconclusive: true, err: err}
	case isTimeout(err): // the upstream may wait for the rest of the request
		return attemptResult{outcome: timedOut, inconclusive: b.upload.isRunning(), err: err}
	}
	stale := errors.Is(err, h2.ErrConnectionEnded) && b.stream.IsReused()
	return attemptResult{outcome: failedBeforeResponse, staleConn: stale, inconclusive: isUpload || errors.Is(err, h2.ErrRejected), err: err}
}

// Read waits for the next part, as long as either side sends something within the idle timeout.
func (b *http2Body) Read(p []byte) (int, error) {
	for {
		_ = b.stream.SetReadDeadline(time.Now().Add(b.idleTimeout))
		n, err := b.stream.Read(p)
		if n > 0 || !isTimeout(err) || !b.upload.hasProgressed(b.idleTimeout) {
			return n, err
		}
	}
}

func (b *http2Body) copyTrailers(to *fasthttp.ResponseHeader) { b.stream.CopyTrailers(to) }

func (b *http2Body) close(ex *Exchange, _ bool) error {
	ex.keepConn()
	b.stream.Close()
	_ = b.upload.stop() // the response is what counts
	b.release()
	return nil
}

// upload sends a streamed request body while the response is received.
type upload struct {
	body     io.Reader
	done     chan struct{}
	err      *BodyError   // of the client; valid when done is closed
	lastRead atomic.Int64 // Unix time in nanoseconds
	onRead   func(now time.Time)
}

// startUpload starts sending. The time limit of the response begins anew with each part.
func startUpload(ex *Exchange, s *http2Stream, timeLimit time.Duration) *upload {
	u := &upload{body: ex.outbound.BodyStream(), done: make(chan struct{})}
	u.onRead = func(now time.Time) {
		u.lastRead.Store(now.UnixNano())
		s.SetHeaderDeadline(now.Add(timeLimit))
	}
	go func() {
		defer close(u.done)
		err := ex.catchPanic(func() error { return s.SendBody(u, ex.upstream.idleTimeout) })
		if errors.Is(err, panics.ErrPanic) {
			s.Abort()
			err = &BodyError{Err: err}
		}
		errors.As(err, &u.err) // the response shows errors of the upstream
	}()
	return u
}

// Read implements [io.Reader].
func (u *upload) Read(p []byte) (int, error) {
	n, err := u.body.Read(p)
	u.onRead(time.Now())
	return n, err
}

// isRunning reports whether the request is incomplete.
func (u *upload) isRunning() bool {
	if u == nil {
		return false
	}
	select {
	case <-u.done:
		return false
	default:
		return true
	}
}

func (u *upload) hasProgressed(within time.Duration) bool {
	return u != nil && time.Since(time.Unix(0, u.lastRead.Load())) < within
}

// stopBody ends a Read of a request body that waits for the client.
func stopBody(body io.Reader) {
	if b, ok := body.(interface{ Stop() }); ok {
		b.Stop()
	}
}

// stop ends the upload, and returns the error of the client if there was one. The stream must be closed.
func (u *upload) stop() error {
	if u == nil {
		return nil
	}
	stopBody(u.body)
	<-u.done
	if u.err == nil {
		return nil
	}
	return u.err
}
