package middleware

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

var errEncodedBody = problem.EncodedBody.Because("a middleware reads the body, and the request has a Content-Encoding")

// clientBody is a large or encoded request body as middleware sees it. It is only read if a middleware asks for it, and
// then completely, so that it can be forwarded unchanged.
type clientBody struct {
	call   *Call
	data   []byte
	pos    int // in data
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

// WriteTo implements [io.WriterTo], which c.Body uses. It begins at the start, even if a middleware has read a part
// before. Otherwise, a signature could cover only the rest.
func (b *clientBody) WriteTo(w io.Writer) (int64, error) {
	if err := b.readOnce(); err != nil {
		return 0, err
	}
	n, err := w.Write(b.data)
	return int64(n), err
}

func (b *clientBody) readOnce() error {
	if !b.isRead {
		b.isRead, b.err = true, b.call.whileRunning(b.readAll)
	}
	return b.err
}

// readAll refuses an encoded body: Fiber would decompress it, and a small one could fill the memory.
func (b *clientBody) readAll() (err error) {
	h := &b.call.ctx.Request.Header
	if isEncoded(h) {
		return errEncodedBody
	}
	if b.call.req.HTTP.Request.IsBodyStream() {
		defer b.call.timeLimit.pause()()
		b.data, err = b.call.req.Gateway.ReadBody(strings.HasPrefix(strings.ToLower(string(h.ContentType())), "application/x-www-form-urlencoded"))
	}
	return err
}

// readError returns why the middleware has seen something other than the body, or nil.
func (b *clientBody) readError() error {
	// For an encoding that it does not know, c.Body reads nothing. It sets one of these statuses, and returns the text
	// of an error.
	status := b.call.ctx.Response.StatusCode()
	if (status == fasthttp.StatusUnsupportedMediaType || status == fasthttp.StatusNotImplemented) && isEncoded(&b.call.ctx.Request.Header) {
		return errEncodedBody
	}
	return b.err
}

func isEncoded(h *fasthttp.RequestHeader) bool {
	lines := h.PeekAll(fasthttp.HeaderContentEncoding)
	return len(lines) > 1 || (len(lines) == 1 && len(lines[0]) > 0 && !bytes.EqualFold(lines[0], []byte("identity")))
}

// errIncompleteResponse hides the cause from handlers, because some store the text and send it to later clients.
var errIncompleteResponse = errors.New("the gateway could not read the whole response")

// upstreamBody is a streamed response as middleware sees it. What it reads stays in memory, so that is limited. The
// rest flows to the client.
type upstreamBody struct {
	mu      sync.Mutex // held while the upstream sends
	source  io.ReadCloser
	reserve func(bytes int) error // nil: the middleware has returned
	err     error
}

// Read implements [io.Reader].
func (b *upstreamBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.source == nil {
		return 0, errRequestEnded
	}
	n, err := b.source.Read(p)
	if b.reserve != nil && b.err == nil {
		// After an error, fasthttp makes its text the body. The client must not get that with the status of
		// the upstream.
		switch {
		case err == nil, errors.Is(err, io.EOF):
			b.err = b.reserve(n)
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

// flow ends the limit after the middleware. It returns the body itself.
func (b *upstreamBody) flow() io.ReadCloser {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reserve = nil
	return b.source
}

// handlerStream is a response body that a middleware has set. It is read and closed after the handler has returned,
// where a panic would end the process.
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
	if err != nil && s.call.hasWriterPanicked.Load() {
		return n, panics.ErrPanic
	}
	return n, err
}

// Close implements [io.Closer].
func (s handlerStream) Close() error {
	return s.call.catchPanic(s.call.ctx.Response.CloseBodyStream)
}
