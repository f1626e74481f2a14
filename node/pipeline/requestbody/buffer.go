package requestbody

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/admission"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// This file decides how much of a body is read ahead, and reserves the memory for that.

// BufferAsNeeded buffers as much of a streamed body as forwarding needs, on a route without buffer_requests. waited is
// the time spent waiting for the client. Prepare must have been called.
func (b *Body) BufferAsNeeded(method string, a *admission.Ticket) (waited time.Duration, err error) {
	if !b.request.IsBodyStream() {
		return 0, nil
	}

	b.admission = a
	b.isMeasuring = b.size < 0
	defer func() { b.isMeasuring = false }()

	before := b.waited
	err = b.bufferForRetries(method, a)
	if err == nil && b.request.IsBodyStream() && !b.noMinRate {
		if b.size < 0 {
			err = b.bufferForLength(a)
		} else {
			err = b.bufferStart()
		}
	}
	return b.waited - before, err
}

// bufferForRetries buffers a streamed body completely if the route may retry a request with this method. If the body is
// too large, or there is no memory for it, it stays a stream and is sent only once.
func (b *Body) bufferForRetries(method string, a *admission.Ticket) (err error) {
	retry := &b.route.Config.Retry
	if retry.Attempts == 0 || !slices.Contains(retry.Methods, method) {
		return nil
	}
	if b.noMinRate {
		b.whyNotKept = "the route streams request bodies: it has stream_requests: true, or the request is gRPC"
		return nil
	}

	isComplete := false
	if b.size <= retry.MaxBodyBytes {
		// Ask for one extra byte, to detect the end of a chunked body.
		isComplete, err = b.readAhead(retry.MaxBodyBytes+1, a.ReserveMemory)
	}

	switch {
	case errors.Is(err, problem.Overloaded):
		b.whyNotKept = err.Error()
	case err != nil:
		return err
	case !isComplete:
		b.whyNotKept = fmt.Sprintf("the body is too large; %s.retry.max_body_bytes is %d",
			b.route.Key, retry.MaxBodyBytes)
	default:
		b.replaceStream()
	}
	return nil
}

// bufferForLength buffers a body of unknown length completely, unless it exceeds maxMeasuredBody. Django under
// gunicorn takes a body without a Content-Length for an empty one, and reports success. So if there is no memory for
// the body, the error is a 503: sending it in chunks instead would lose it.
func (b *Body) bufferForLength(a *admission.Ticket) error {
	const shares = 4 // one client can use a quarter of the memory

	wanted := int(min(b.maxBytes, maxMeasuredBody))
	room := b.reserved + a.Reservable()
	if _, err := b.readAhead(min(wanted, room), a.ReserveMemory); err != nil {
		return err
	}

	isComplete, err := b.isAtEnd()
	switch {
	case err != nil:
		return err
	case isComplete:
		b.replaceStream()
	case len(b.buffered) < wanted:
		return problem.Overloaded.Because("a body without a Content-Length exceeds a client's share of %d bytes; "+
			"%s is %d, raise it to %d or more",
			room, admission.MaxBuffered, b.settings.Server.MaxBufferedBytes, shares*wanted)
	}
	return nil
}

// isAtEnd reports whether the buffer holds the whole body. It reads a byte to find out, and keeps it outside the
// buffer, which would otherwise have to grow beyond its limit.
func (b *Body) isAtEnd() (bool, error) {
	for len(b.peeked) == 0 && !b.sawEOF {
		next := make([]byte, 1)
		n, err := b.readClient(next)
		if err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
		b.peeked = next[:n]
	}
	return len(b.peeked) == 0, nil
}

// bufferStart reads the beginning of a body of known length, for [Body.Start]. An HTTP/2 upstream cannot take a
// body for a request, and may have to see each byte as it arrives.
func (b *Body) bufferStart() error {
	if b.route.Upstream.UsesHTTP2() || len(b.buffered) > 0 {
		return nil
	}

	b.buffered = slices.Grow(b.buffered, maxReplayableBody)
	_, err := b.readAhead(maxReplayableBody, nil) // the buffer has room, so reserve no memory
	return err
}

// Start returns up to maxReplayableBody of what was read ahead. Package proxy tells from it whether an upstream could
// take the body for a request.
func (b *Body) Start() []byte {
	if len(b.buffered) > maxReplayableBody {
		return bytes.Clone(b.buffered[:maxReplayableBody]) // a slice of the buffer would outlive dropPrefix
	}
	return b.buffered
}

// BufferWhole buffers a streamed body completely, for a route with buffer_requests. If the body exceeds a client's
// whole share of server.max_buffered_bytes, the error is a 413. If the memory is only in use at the moment, it is a
// 503. waited is the time spent waiting for the client. Prepare must have been called.
func (b *Body) BufferWhole(a *admission.Ticket) (waited time.Duration, err error) {
	return b.bufferWhole(a, b.size < 0)
}

// BufferForJSON is like BufferWhole, for a route that reads fields of the body. Not all limits have admitted the
// request yet, so maxLead applies to every body.
func (b *Body) BufferForJSON(a *admission.Ticket) (waited time.Duration, err error) {
	const isLeadCapped = true
	return b.bufferWhole(a, isLeadCapped)
}

func (b *Body) bufferWhole(a *admission.Ticket, isLeadCapped bool) (waited time.Duration, err error) {
	if !b.request.IsBodyStream() {
		return 0, nil
	}

	b.isMeasuring = isLeadCapped
	defer func() { b.isMeasuring = false }()

	before := b.waited
	isComplete := false
	room := b.reserved + a.Reservable()
	if b.size <= room {
		// Ask for one extra byte, to detect the end of a chunked body.
		isComplete, err = b.readAhead(min(int(b.maxBytes)+1, room), a.ReserveMemory)
	}
	waited = b.waited - before

	if err != nil {
		return waited, err
	}
	if !isComplete {
		return waited, a.ExplainTooLarge()
	}

	b.replaceStream()
	return waited, nil
}

// replaceStream makes the buffer, which must hold the whole body, the body of the request.
func (b *Body) replaceStream() {
	b.request.SetBodyRaw(b.buffered)
	b.request.Header.SetContentLength(len(b.buffered))
}

// ReadToRevealDisconnect buffers up to maxBytesInTransit of a streamed body, as far as memory allows, so that the
// caller can check whether the client has disconnected. Over HTTP/1.1, the end of the connection only becomes visible
// after all data before it has been read. It returns the time spent waiting for the client. Prepare must have been
// called.
func (b *Body) ReadToRevealDisconnect(a *admission.Ticket) (waited time.Duration, err error) {
	if !b.request.IsBodyStream() || b.noMinRate || b.conn.IsHTTP2() {
		return 0, nil
	}

	before := b.waited
	_, err = b.readAhead(maxBytesInTransit, a.ReserveMemory)
	if err != nil && !errors.Is(err, problem.Overloaded) {
		return 0, err
	}
	return b.waited - before, nil
}

// ReadForMiddleware reads a streamed body completely, and reserves the memory that Fiber needs for it. If the body
// exceeds a client's whole share of server.max_buffered_bytes, the error is a 413. If the memory is only in use at the
// moment, it is a 503. Prepare must have been called.
func (b *Body) ReadForMiddleware(a *admission.Ticket) ([]byte, error) {
	const copies = 2 // the buffer, and fasthttp's copy of it

	if err := a.CheckFits(copies * b.size); err != nil {
		return nil, err
	}

	reserve := func(size int) error { return a.ReserveForRequest(copies * size) }
	if _, err := b.readAhead(math.MaxInt, reserve); err != nil {
		return nil, err
	}

	b.isShared = true
	return b.buffered, nil
}

// readAhead reads until limit bytes are buffered, and reports whether that is the whole body.
//
// The buffer only grows as data arrives, so a large Content-Length alone uses no memory. Before each growth, reserve is
// called with the number of additional bytes. reserve can be nil if the buffer already has room for limit bytes.
func (b *Body) readAhead(limit int, reserve func(bytes int) error) (isComplete bool, err error) {
	if b.size >= 0 {
		limit = min(limit, b.size)
	}

	for len(b.buffered) < limit && !b.isDrained() {
		if len(b.buffered) == cap(b.buffered) {
			grown := min(max(2*len(b.buffered), firstBuffer), limit)
			if err := reserve(grown - b.reserved); err != nil {
				return false, err
			}
			b.buffered = append(make([]byte, 0, grown), b.buffered...)
			b.reserved = grown
		}

		free := b.buffered[len(b.buffered):min(cap(b.buffered), limit)]
		n, err := b.readClient(free)
		b.buffered = b.buffered[:len(b.buffered)+n]
		if err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
	}

	return b.isDrained() || len(b.buffered) == b.size, nil
}

// dropPrefix frees the buffer after Read has returned all of it, because the rest of an upload can take hours. A buffer
// stays if a middleware has it or can still ask for it, as the whole body.
func (b *Body) dropPrefix() {
	isWholeBody := b.isDrained() || len(b.buffered) == b.size
	if b.reserved == 0 || b.admission == nil || isWholeBody {
		return
	}

	b.admission.ReturnMemory(b.reserved)
	b.reserved = 0
	b.buffered = nil
	b.bufferPos = 0
}

// WhyNotKept returns why the body was not buffered for retries, or "".
func (b *Body) WhyNotKept() string { return b.whyNotKept }
