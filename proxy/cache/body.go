package cache

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// streamedBody tees an upstream response body to the cache and to the leader, the client request that started the
// fetch. The cache receives the body at the speed of the upstream, and the leader reads what has arrived at its own
// speed. If the body cannot be stored, the leader reads the rest directly from the upstream.
type streamedBody struct {
	source  io.Reader // the upstream's body
	abort   func()    // interrupts a Read of source
	onClose func()    // called once, when the leader closes the body
	size    int       // expected length in bytes, or 0 if it is unknown or the body is not stored

	upstreamHeader *fasthttp.ResponseHeader // has the upstream's trailers once source has returned io.EOF
	leaderHeader   *fasthttp.ResponseHeader // receives the trailers, and is set to nil afterwards

	mu       sync.Mutex // guards the fields below
	grown    sync.Cond  // wakes the leader when there is more data, or when there will be no more
	data     []byte     // the bytes received so far; only grows
	read     int        // bytes that the leader has read
	err      error      // why data has stopped growing
	isDirect bool       // the leader reads the rest from source, and closes it
	isClosed bool       // the leader has called Close
	isGone   bool       // the leader has disconnected
}

func newStreamedBody(f *fetch, onClose func()) *streamedBody {
	b := &streamedBody{
		source:         f.response.BodyStream(),
		upstreamHeader: &f.response.Header,
		abort:          f.fetcher.Cancel,
		onClose:        onClose,
	}
	b.grown.L = &b.mu
	return b
}

// receive reads the whole body and returns it. As data arrives, it calls fits with the number of bytes received so
// far. If fits returns false, receive returns errTooLarge, and the leader reads the rest directly from the upstream.
func (b *streamedBody) receive(fits func(received int) bool) ([]byte, error) {
	for {
		data := slices.Grow(b.data, bytes.MinRead) // safe without mu: the leader only reads up to len(b.data)
		n, err := b.source.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		isTooLarge := err == nil && !fits(len(data))

		b.mu.Lock()
		b.data = data
		b.isDirect = isTooLarge
		isClosed := b.isClosed
		b.grown.Broadcast()
		b.mu.Unlock()

		switch {
		case errors.Is(err, io.EOF):
			return data, b.closeSource()
		case err != nil:
			_ = b.closeSource()
			return nil, err
		case isTooLarge:
			if isClosed { // otherwise, Close closes source later
				_ = b.closeSource()
			}
			return nil, errTooLarge
		}
	}
}

var errTooLarge = errors.New("the body is too large for the cache")

// finish tells the leader that the body is complete, or why it is incomplete.
func (b *streamedBody) finish(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.err = cmp.Or(err, io.EOF)
	b.grown.Broadcast()
}

// sendTo attaches the body to the leader's response. If ctx is canceled because the leader disconnects, reads fail.
func (b *streamedBody) sendTo(ctx context.Context, req *Request, resp *fasthttp.Response) {
	b.leaderHeader = &resp.Header

	stop := context.AfterFunc(ctx, b.disconnect)
	onClose := b.onClose
	b.onClose = func() {
		stop()
		onClose()
	}

	req.setBodyStream(resp, b, max(resp.Header.ContentLength(), -1))
	resp.ImmediateHeaderFlush = true // do not hold the header back until the first body byte arrives
}

// waitUntilReceived discards the body until the cache has stopped receiving it, or the leader disconnects. It is for a
// leader that gets a 304, and so does not need the body.
func (b *streamedBody) waitUntilReceived(ctx context.Context) {
	stop := context.AfterFunc(ctx, b.disconnect)
	defer stop()

	for {
		if part, _ := b.next(b.size); len(part) == 0 {
			return
		}
	}
}

// disconnect records that the leader has disconnected, and interrupts a Read that waits for the upstream.
func (b *streamedBody) disconnect() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.isGone = true
	b.grown.Broadcast()
	if b.isDirect {
		b.abort()
	}
}

// Read implements [io.Reader].
func (b *streamedBody) Read(p []byte) (int, error) {
	part, err := b.next(len(p))
	n := copy(p, part)
	if n == 0 && err == nil {
		n, err = b.source.Read(p)
	}

	if errors.Is(err, io.EOF) {
		b.copyTrailers()
	}
	return n, err
}

// next waits until there is received data that the leader has not read, and returns up to limit bytes of it. If it
// returns neither data nor an error, the leader must read directly from source.
func (b *streamedBody) next(limit int) ([]byte, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for b.read == len(b.data) && b.err == nil && !b.isDirect && !b.isGone {
		b.grown.Wait()
	}

	switch {
	case b.isGone:
		return nil, context.Canceled
	case b.read < len(b.data):
		part := b.data[b.read:min(len(b.data), b.read+limit)]
		b.read += len(part)
		return part, nil
	}
	return nil, b.err
}

// SupportsBodyWriteTo makes fasthttp use WriteTo.
func (b *streamedBody) SupportsBodyWriteTo() bool { return true }

// WriteTo implements [io.WriterTo]. It writes what the cache has received, and copies the rest from source if the
// leader must read directly.
func (b *streamedBody) WriteTo(w io.Writer) (written int64, err error) {
	// Use the writer's ReadFrom, which flushes small chunks at once, while Write leaves them in fasthttp's buffer (see
	// TestCachePassesSmallPartsOn). The last byte goes through Write on purpose, in the loop below. It then stays in
	// the buffer until the response is stored, so the client's next request is a hit.
	if client, ok := w.(io.ReaderFrom); ok && b.size > 0 {
		allButLastByte := int64(b.size - b.read - 1)
		written, err = client.ReadFrom(io.LimitReader(b, allButLastByte))
		if err != nil {
			return written, err
		}
	}

	for {
		part, err := b.next(partSize)
		switch {
		case errors.Is(err, io.EOF):
			b.copyTrailers()
			return written, nil
		case err != nil:
			return written, err
		case len(part) == 0:
			n, err := io.Copy(w, b.source)
			if err == nil {
				b.copyTrailers()
			}
			return written + n, err
		}

		n, err := w.Write(part)
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
}

// copyTrailers copies the upstream's trailers to the leader's response. Call it only after the whole body was read,
// when no other goroutine uses the two headers.
func (b *streamedBody) copyTrailers() {
	if b.leaderHeader != nil {
		header.CopyTrailers(b.upstreamHeader, b.leaderHeader)
		b.leaderHeader = nil
	}
}

// Close implements [io.Closer]. It is called by the leader, even if it has not read the body.
func (b *streamedBody) Close() error {
	b.mu.Lock()
	isFirst := !b.isClosed
	isDirect := b.isDirect
	b.isClosed = true
	b.mu.Unlock()

	if !isFirst {
		return nil
	}

	var err error
	if isDirect {
		err = b.closeSource()
	}
	b.onClose()
	return err
}

// closeSource releases the upstream connection.
func (b *streamedBody) closeSource() error {
	if closer, ok := b.source.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
