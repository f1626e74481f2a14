package transport

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"io"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/splice"
)

// newHTTP1Body returns a stream for the body that follows the header h on c.
func newHTTP1Body(c *conn, h *fasthttp.ResponseHeader, idleTimeout time.Duration) Body {
	// An event stream stays open for a long time and has small messages, so switch to a small buffer. Keep the large
	// one if the response announces trailers, because they must fit into the buffer.
	isEventStream := bytes.HasPrefix(h.ContentType(), []byte("text/event-stream"))
	if isEventStream && len(h.PeekTrailerKeys()) == 0 {
		c.replaceReader(bufio.NewReaderSize(nil, streamBufferSize), c)
	}

	c.readTimeout = idleTimeout
	if size := h.ContentLength(); size >= 0 {
		return &sizedBody{conn: c, remaining: size}
	}

	parsed := fasthttp.AcquireResponse()
	parsed.Header.SetContentLength(h.ContentLength())
	parsed.StreamBody = true
	_ = parsed.ReadBody(c.reader, 0) // only creates the stream

	return &unsizedBody{conn: c, parsed: parsed}
}

// sizedBody reads a body that has a Content-Length from its connection.
type sizedBody struct {
	conn      *conn
	remaining int // in bytes
}

func (b *sizedBody) Read(p []byte) (int, error) {
	if b.remaining == 0 {
		return 0, io.EOF
	}
	return b.count(b.conn.reader.Read(p[:min(len(p), b.remaining)]))
}

// CanSplice implements [splice.Source].
func (b *sizedBody) CanSplice() bool { return b.conn.plainSocket() != nil }

// SpliceTo implements [splice.Source].
func (b *sizedBody) SpliceTo(p *splice.Pipe, limit int) (int, error) {
	c := b.conn
	limit = min(limit, b.remaining)

	// The beginning of the body was read together with the header.
	if buffered, _ := c.reader.Peek(min(limit, c.reader.Buffered())); len(buffered) > 0 {
		n, err := p.Write(buffered)
		_, _ = c.reader.Discard(n) // does not block
		return b.count(n, err)
	}

	if err := c.renewReadDeadline(); err != nil {
		return 0, err
	}
	return b.count(p.Fill(c.plainSocket().Read, limit))
}

// count returns the result of a read from the connection as the result for the body.
func (b *sizedBody) count(n int, err error) (int, error) {
	b.remaining -= n

	switch {
	case b.remaining == 0:
		return n, io.EOF
	case errors.Is(err, io.EOF):
		return n, io.ErrUnexpectedEOF
	}
	return n, err
}

func (b *sizedBody) CopyTrailers(*fasthttp.ResponseHeader) {}

func (b *sizedBody) WaitForUpload() {}

func (b *sizedBody) Close() { b.conn.finish(b.remaining == 0) }

// unsizedBody reads a body that is chunked, or that ends with its connection.
type unsizedBody struct {
	conn   *conn
	parsed *fasthttp.Response // its body stream decodes the framing
	sawEOF bool
}

// Read reads the decoded body. For a chunked body, it returns all chunks that have arrived and fit into p, whereas
// fasthttp returns one at a time. Otherwise, if an upstream sent each row of an export as a chunk, the gateway would
// compress and send each row separately.
func (b *unsizedBody) Read(p []byte) (n int, err error) {
	for hasMore := true; hasMore; {
		var read int
		read, err = b.parsed.BodyStream().Read(p[n:])
		n += read

		// Continue if another whole chunk is buffered, because reading it cannot block. hasChunks needs the buffer to
		// begin with a chunk size. It does, because a read that did not fill p has finished a chunk or emptied the
		// buffer.
		arrived, _ := b.conn.reader.Peek(b.conn.reader.Buffered()) // does not block
		canContinue := err == nil && n < len(p)
		hasMore = canContinue && b.parsed.Header.ContentLength() == chunked && hasChunks(arrived, 1)
	}

	// The trailers arrive with the end of the body.
	if errors.Is(err, io.EOF) {
		err = cmp.Or(header.CheckResponse(&b.parsed.Header), err)
	}

	b.sawEOF = b.sawEOF || errors.Is(err, io.EOF)
	return n, err
}

func (b *unsizedBody) CopyTrailers(to *fasthttp.ResponseHeader) {
	header.CopyTrailers(&b.parsed.Header, to)
}

func (b *unsizedBody) WaitForUpload() {}

func (b *unsizedBody) Close() {
	header.ReleaseResponse(b.parsed)
	b.conn.finish(b.sawEOF)
}
