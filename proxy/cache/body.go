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

// streamedBody tees the body of a fetch. The cache receives it at the speed of the upstream, and the leader reads what
// has arrived at its own speed. If the body cannot be stored, the leader reads the rest directly from the upstream.
type streamedBody struct {
	source  io.Reader
	abort   func()                   // ends a Read of source
	onClose func()                   // is called once
	from    *fasthttp.ResponseHeader // has the trailers of the upstream after source has ended
	size    int                      // expected body size in bytes; 0: unknown, or the body is not stored

	mu       sync.Mutex
	grown    sync.Cond
	data     []byte // only grows
	read     int    // bytes that the leader has read
	err      error  // why data does not grow any more
	isDirect bool   // the leader reads the rest from source, and closes it
	isClosed bool   // by the leader
	isGone   bool   // the leader has disconnected

	to *fasthttp.ResponseHeader // the leader's; nil after it has got the trailers
}

func newStreamedBody(f *fetch, onClose func()) *streamedBody {
	b := &streamedBody{
		source:  f.response.BodyStream(),
		from:    &f.response.Header,
		abort:   f.fetcher.Cancel,
		onClose: onClose,
	}
	b.grown.L = &b.mu
	return b
}

// receive reads the body to its end, and returns it. It calls fits with the bytes that have arrived. If that returns
// false, the leader reads the rest directly.
func (b *streamedBody) receive(fits func(received int) bool) ([]byte, error) {
	for {
		data := slices.Grow(b.data, bytes.MinRead) // the leader only reads what is already in data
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
			if isClosed { // otherwise the leader closes it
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

// sendTo attaches the body to the response. It ends early when the leader disconnects.
func (b *streamedBody) sendTo(ctx context.Context, req *Request, resp *fasthttp.Response) {
	b.to = &resp.Header
	stop := context.AfterFunc(ctx, b.disconnect)
	onClose := b.onClose
	b.onClose = func() {
		stop()
		onClose()
	}
	req.setBodyStream(resp, b, max(resp.Header.ContentLength(), -1))
	resp.ImmediateHeaderFlush = true // the first byte may take long
}

// waitUntilReceived is for a leader that does not read the body. It returns early after a disconnect.
func (b *streamedBody) waitUntilReceived(ctx context.Context) {
	defer context.AfterFunc(ctx, b.disconnect)()
	for {
		if part, _ := b.next(b.size); len(part) == 0 {
			return
		}
	}
}

// disconnect ends a Read that waits for the upstream.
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

// next waits for the next part that was received. It returns nothing if the leader must read directly.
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

// WriteTo implements [io.WriterTo]. It sends what the cache has received. If the leader reads directly, source sends
// the rest.
func (b *streamedBody) WriteTo(w io.Writer) (written int64, err error) {
	// ReadFrom sends small parts at once, while Write leaves them in the buffer of fasthttp. See
	// TestCachePassesSmallPartsOn. The last byte goes through Write. So it waits until the response is stored, and the
	// client's next request is a hit.
	if client, ok := w.(io.ReaderFrom); ok && b.size > 0 {
		if written, err = client.ReadFrom(io.LimitReader(b, int64(b.size-b.read-1))); err != nil {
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

// copyTrailers is called after the end of the body, when nobody else uses the headers.
func (b *streamedBody) copyTrailers() {
	if b.to != nil {
		header.CopyTrailers(b.from, b.to)
		b.to = nil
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
