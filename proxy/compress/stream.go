package compress

import (
	"bytes"
	"errors"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
)

// blockSize is the maximum number of bytes that are read from a stream and compressed at once.
const blockSize = 64 << 10

// encoder compresses one body into out.
type encoder struct {
	writer interface {
		io.WriteCloser
		Flush() error
		Reset(io.Writer)
	}
	in  []byte // blockSize bytes
	out bytes.Buffer
}

func newGzipEncoder() any {
	e := &encoder{in: make([]byte, blockSize)}
	e.writer = gzip.NewWriter(&e.out)
	return e
}

// newGzipInPartsEncoder returns a slower encoder. Below level 7, a flush after less than 128 bytes discards the
// dictionary, so that short rows grow instead of shrinking.
func newGzipInPartsEncoder() any {
	e := &encoder{in: make([]byte, blockSize)}
	e.writer, _ = gzip.NewWriterLevel(&e.out, 7) // fails only for invalid levels
	return e
}

// newZstdEncoder returns an encoder without goroutines, and with a window of 128 KiB instead of several MiB. By
// default, the fastest level does not compress a block without repetitions, such as a list of numbers.
func newZstdEncoder() any {
	e := &encoder{in: make([]byte, blockSize)}
	e.writer, _ = zstd.NewWriter(&e.out, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(128<<10), zstd.WithLowerEncoderMem(true),
		zstd.WithAllLitEntropyCompression(true)) // fails only for invalid options
	return e
}

// write appends to out all that a client needs to decode a part. Writing to memory never fails.
func (e *encoder) write(part []byte, isLast bool) {
	_, _ = e.writer.Write(part)
	if isLast {
		_ = e.writer.Close()
	} else {
		_ = e.writer.Flush()
	}
}

func (c *Compressor) release(kind string, e *encoder) {
	e.out.Reset()
	if e.out.Cap() > 4*blockSize {
		e.out = bytes.Buffer{} // it has held a large body of a middleware
	}
	e.writer.Reset(&e.out)
	c.encoders[kind].Put(e)
}

// stream is a compressed body. It reads from its source only as fast as the client receives.
type stream struct {
	compressor *Compressor
	request    Request
	kind       string            // of the encoder, see Compressor.encoders
	encoder    *encoder          // nil after Close
	source     fasthttp.Response // owns the uncompressed stream
	missing    int               // bytes that the source has announced and not yet sent; negative: unknown
	err        error             // the error that ended the source
}

// wrapStream replaces the body stream of resp, which has size bytes, by a compressed one.
func (c *Compressor) wrapStream(r Request, resp *fasthttp.Response, size int) {
	kind := r.coding
	if kind == codingGzip && size < 0 {
		kind = gzipInParts
	}
	s := &stream{compressor: c, request: r, kind: kind, encoder: c.encoders[kind].Get().(*encoder), missing: size}
	// SetBodyStream closes the previous stream, and fasthttp has no method to take it out. So the whole response moves.
	swap(resp, &s.source)
	s.source.Header.CopyTo(&resp.Header)
	resp.ImmediateHeaderFlush = s.source.ImmediateHeaderFlush
	resp.SetBodyStream(s, -1)
}

func swap[T any](a, b *T) { *a, *b = *b, *a }

// Read implements [io.Reader]. After an error of the source, the compressed body has no end, so that it does not look
// complete.
func (s *stream) Read(p []byte) (int, error) {
	e := s.encoder
	for e.out.Len() == 0 {
		if s.err != nil {
			return 0, s.err
		}
		var n int
		n, s.err = s.source.BodyStream().Read(e.in)
		s.missing -= n
		if errors.Is(s.err, io.EOF) && s.missing > 0 {
			s.err = io.ErrUnexpectedEOF
		}
		if isLast := errors.Is(s.err, io.EOF); isLast || n > 0 {
			e.write(e.in[:n], isLast)
		}
	}
	return e.out.Read(p)
}

// SupportsBodyWriteTo makes fasthttp use WriteTo.
func (s *stream) SupportsBodyWriteTo() bool { return true }

// WriteTo copies the body with a larger buffer than fasthttp uses.
func (s *stream) WriteTo(w io.Writer) (int64, error) { return buffers.Copy(w, s) }

// Close closes the source and releases the encoder. A second call does nothing.
func (s *stream) Close() error {
	if s.encoder != nil {
		s.compressor.release(s.kind, s.encoder)
		s.compressor.streams.Release(s.request.client, 1)
		s.encoder = nil
	}
	return s.source.CloseBodyStream()
}
