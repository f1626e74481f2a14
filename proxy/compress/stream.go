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
	in  []byte // the read buffer for streams, of blockSize bytes
	out bytes.Buffer
}

func newGzipEncoder() any {
	e := &encoder{in: make([]byte, blockSize)}
	e.writer = gzip.NewWriter(&e.out)
	return e
}

// newGzipInPartsEncoder returns a slower gzip encoder for streams that are flushed in small parts. Below compression
// level 7, a flush after less than 128 bytes discards the dictionary, so short parts would grow instead of shrinking.
func newGzipInPartsEncoder() any {
	const level = 7

	e := &encoder{in: make([]byte, blockSize)}
	e.writer, _ = gzip.NewWriterLevel(&e.out, level) // fails only for invalid levels
	return e
}

// newZstdEncoder returns a fast zstd encoder that starts no goroutines and needs little memory.
func newZstdEncoder() any {
	e := &encoder{in: make([]byte, blockSize)}

	// NewWriter fails only for invalid options.
	e.writer, _ = zstd.NewWriter(&e.out,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(128<<10), // the default is several MiB
		zstd.WithLowerEncoderMem(true),
		// By default, the fastest level does not compress a block without repetitions, such as a list of numbers.
		zstd.WithAllLitEntropyCompression(true),
	)
	return e
}

// write compresses a part of the body and flushes it to out, so that a client can decode it right away. It ignores
// errors, because writing to memory never fails.
func (e *encoder) write(part []byte, isLast bool) {
	_, _ = e.writer.Write(part)
	if isLast {
		_ = e.writer.Close()
	} else {
		_ = e.writer.Flush()
	}
}

// release resets an encoder and returns it to the pool for its kind.
func (c *Compressor) release(kind string, e *encoder) {
	const maxPooledBuffer = 4 * blockSize

	e.out.Reset()
	if e.out.Cap() > maxPooledBuffer {
		e.out = bytes.Buffer{} // do not pool a buffer that a large body, such as one from a middleware, has grown
	}

	e.writer.Reset(&e.out)
	c.encoders[kind].Put(e)
}

// stream is a compressed body. It reads from its source only as fast as the client receives.
type stream struct {
	compressor *Compressor
	request    Request
	kind       string            // the kind of encoder, see Compressor.encoders
	encoder    *encoder          // nil after Close
	source     fasthttp.Response // owns the uncompressed stream
	missing    int               // bytes that the source has announced but not yet sent; negative if unknown
	err        error             // the last error from the source, including io.EOF
}

// wrapStream replaces the body stream of resp, which has size bytes, with a compressed one. The size is negative if it
// is unknown.
func (c *Compressor) wrapStream(r Request, resp *fasthttp.Response, size int) {
	kind := r.coding
	if kind == codingGzip && size < 0 {
		kind = gzipInParts
	}

	s := &stream{
		compressor: c,
		request:    r,
		kind:       kind,
		encoder:    c.encoders[kind].Get().(*encoder),
		missing:    size,
	}

	// The uncompressed stream must stay open, but SetBodyStream would close it, and fasthttp has no method to detach
	// it. So move the whole response, including that stream, into s.source, and copy only its header back to resp.
	swap(resp, &s.source)
	s.source.Header.CopyTo(&resp.Header)
	resp.ImmediateHeaderFlush = s.source.ImmediateHeaderFlush
	resp.SetBodyStream(s, -1)
}

func swap[T any](a, b *T) { *a, *b = *b, *a }

// Read implements [io.Reader]. If the source fails, Read returns the error without writing the gzip or zstd end marker.
// The client can then tell that the body is incomplete.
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

		isLast := errors.Is(s.err, io.EOF)
		if isLast || n > 0 {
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
