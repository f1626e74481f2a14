package middleware

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

var errEncodedBody = problem.EncodedBody.Because(
	"a middleware reads the body, and the request has a Content-Encoding")

// clientBody is a large or encoded request body as middleware sees it. It is only read if a middleware asks for it, and
// then completely, so that it can be forwarded unchanged.
type clientBody struct {
	call   *Call
	data   []byte
	pos    int // where the next Read continues in data
	isRead bool
	err    error
}

// Read implements [io.Reader].
func (b *clientBody) Read(p []byte) (int, error) {
	if err := b.readOnce(); err != nil {
		return 0, err
	}
	if b.pos == len(b.data) {
		return 0, io.EOF
	}

	n := copy(p, b.data[b.pos:])
	b.pos += n
	return n, nil
}

// WriteTo implements [io.WriterTo], which c.Body uses. It always writes the whole body, even if a middleware has read a
// part before. Otherwise, a later middleware that verifies a signature would see only the unread rest, while the
// upstream gets the whole body.
func (b *clientBody) WriteTo(w io.Writer) (int64, error) {
	if err := b.readOnce(); err != nil {
		return 0, err
	}
	n, err := w.Write(b.data)
	return int64(n), err
}

// Close does nothing. Without this method, Fiber would wrap a body of unknown length in a reader of its own, which
// looks as if a middleware had replaced the body. See TestUploadOfUnknownLengthPassesMiddleware.
func (*clientBody) Close() error { return nil }

// readOnce reads the whole body on its first call. Later calls return the same result.
func (b *clientBody) readOnce() error {
	if !b.isRead {
		b.err = b.call.whileRunning(b.readAll)
		b.isRead = true
	}
	return b.err
}

// readAll reads the body into b.data. It rejects a body with a Content-Encoding, because Fiber would decompress it, and
// a small compressed body can expand until it fills the memory.
func (b *clientBody) readAll() (err error) {
	h := &b.call.view.Request.Header
	if header.IsEncoded(h) {
		return errEncodedBody
	}
	if !b.call.req.HTTP.Request.IsBodyStream() {
		return nil // copyRequest has already filled b.data
	}

	// The time of an upload does not count toward the timeout.
	resume := b.call.timeLimit.pause()
	defer resume()

	b.data, err = b.call.req.Gateway.ReadBody()
	if err != nil {
		return err
	}

	h.SetContentLength(len(b.data)) // c.Body uses WriteTo only if the length is known
	return b.call.reserveParsed(parsedFormSize(h, b.data))
}

// readError returns an error if a middleware has asked for the body, but did not get it.
func (b *clientBody) readError() error {
	// If Fiber does not know the Content-Encoding, c.Body never reads from b, so b.err is not set. Fiber sets the
	// status 415 or 501 instead, and gives the middleware an error message in place of the body.
	status := b.call.view.Response.StatusCode()
	hasFiberFailed := status == fasthttp.StatusUnsupportedMediaType || status == fasthttp.StatusNotImplemented
	if hasFiberFailed && header.IsEncoded(&b.call.view.Request.Header) {
		return errEncodedBody
	}
	return b.err
}

// errIncompleteResponse is the error that a middleware gets if reading the upstream's body fails. It omits the cause,
// because fasthttp puts the error's text in place of the body, and a caching middleware could send that to clients.
var errIncompleteResponse = errors.New("the gateway could not read the whole response")

// upstreamBody is a streamed response body as middleware sees it. Whatever a middleware reads stays in memory, so it
// counts toward the memory limit. The rest is streamed to the client.
type upstreamBody struct {
	mu      sync.Mutex            // also held while Read waits for the upstream
	source  io.ReadCloser         // nil after Close
	reserve func(bytes int) error // reserves memory for a Read; nil once the middleware has returned
	err     error                 // why the middleware could not read the whole body

	size     int // the Content-Length, or -1 if it is unknown
	read     int // bytes that Read has returned
	reserved int // bytes of memory, which can be ahead of read
}

// Read implements [io.Reader].
func (b *upstreamBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.source == nil {
		return 0, errRequestEnded
	}

	// Fiber's etag, cache and idempotency allocate up to 1 MiB of the Content-Length at once. So count p before
	// waiting for a slow upstream to fill it.
	if b.reserve != nil && b.err == nil {
		b.err = b.reserveUpTo(min(b.read+len(p), b.size))
	}
	if b.err != nil {
		return 0, errIncompleteResponse
	}

	n, err := b.source.Read(p)
	b.read += n

	// If a read fails, fasthttp uses the error's text as the body. Record the failure in b.err, so that the client gets
	// an error response, and not that text with the upstream's status.
	if b.reserve != nil {
		switch {
		case err == nil, errors.Is(err, io.EOF):
			b.err = b.reserveUpTo(b.read)
		case errors.Is(err, context.Canceled):
			b.err = err
		default:
			b.err = fmt.Errorf("%w: %w", problem.UpstreamFailed, err)
		}
	}

	if b.err != nil {
		return 0, errIncompleteResponse
	}
	return n, err
}

// reserveUpTo raises the body's reservation to a total number of bytes.
func (b *upstreamBody) reserveUpTo(total int) error {
	if total <= b.reserved {
		return nil
	}

	missing := total - b.reserved
	b.reserved = total
	return b.reserve(missing)
}

// unwrap stops memory accounting and returns the underlying stream. It is called once the middleware has returned.
func (b *upstreamBody) unwrap() io.ReadCloser {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.reserve = nil
	return b.source
}

// Close implements [io.Closer].
func (b *upstreamBody) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.source == nil {
		return nil
	}

	source := b.source
	b.source = nil
	return source.Close()
}

// handlerStream is a response body that a middleware has set. It catches panics, because it is read and closed after
// the handler has returned, where a panic would crash the process.
type handlerStream struct {
	call   *Call
	source io.Reader
}

// Read implements [io.Reader].
func (s handlerStream) Read(p []byte) (n int, err error) {
	err = s.call.catchPanic(func() (err error) {
		n, err = s.source.Read(p)
		return err
	})

	// If the stream writer has panicked, io.EOF would make the truncated body look complete.
	if err != nil && s.call.hasWriterPanicked.Load() {
		return n, panics.ErrPanic
	}
	return n, err
}

// Close implements [io.Closer].
func (s handlerStream) Close() error {
	return s.call.catchPanic(s.call.view.Response.CloseBodyStream)
}
