package cache

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// body is a streamed body of the upstream. At first, the cache receives it at the speed of the upstream, and the leader reads what has
// arrived at its own. If the body cannot be stored, the client reads the rest directly from the upstream.
type body struct {
	source  io.Reader
	abort   func()                   // ends a Read of source
	onClose func()                   // is called once
	from    *fasthttp.ResponseHeader // has the trailers of the upstream after source has ended
	size    int                      // of a body that the cache receives, in bytes; 0: unknown, or it is not stored

	mu       sync.Mutex
	grown    sync.Cond
	data     []byte // only grows
	read     int    // by the client
	err      error  // why data does not grow any more
	isDirect bool   // the client reads the rest from source, and closes it
	isClosed bool   // by the client
	isGone   bool   // the client has disconnected

	to          *fasthttp.ResponseHeader // gets the trailers
	hasTrailers bool
}

func newBody(source io.Reader, from *fasthttp.ResponseHeader, abort, onClose func()) *body {
	b := &body{source: source, from: from, abort: abort, onClose: onClose}
	b.grown.L = &b.mu
	return b
}

// receive reads the body to its end, and returns it. It calls fits with the bytes that have arrived. If that returns false, the client reads the
// rest directly.
func (b *body) receive(fits func(received int) bool) ([]byte, error) {
	for {
		data := slices.Grow(b.data, bytes.MinRead) // clients only read what is already in data
		n, err := b.source.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		b.mu.Lock()
		b.data = data
		b.grown.Broadcast()
		b.mu.Unlock()
		switch {
		case errors.Is(err, io.EOF):
			return data, b.closeSource()
		case err != nil:
			_ = b.closeSource()
			return nil, err
		case !fits(len(data)):
			b.readDirectly()
			return nil, errTooLarge
		}
	}
}

var errTooLarge = errors.New("the body is too large for the cache")

// finish tells the client that the body is complete, or why it has broken off.
func (b *body) finish(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err = err; err == nil {
		b.err = io.EOF
	}
	b.grown.Broadcast()
}

// readDirectly lets the client read the rest from the upstream.
func (b *body) readDirectly() {
	b.mu.Lock()
	b.isDirect = true
	isClosed := b.isClosed
	b.grown.Broadcast()
	b.mu.Unlock()
	if isClosed {
		_ = b.closeSource()
	}
}

// sendTo makes the body that of a response. It ends early when the client disconnects.
func (b *body) sendTo(ctx context.Context, req *Request, resp *fasthttp.Response) {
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

// waitUntilReceived is for a client that does not read the body. It also returns when that disconnects.
func (b *body) waitUntilReceived(ctx context.Context) {
	defer context.AfterFunc(ctx, b.disconnect)()
	for {
		if part, _ := b.next(b.size); len(part) == 0 {
			return
		}
	}
}

// disconnect ends a Read that waits for the upstream.
func (b *body) disconnect() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isGone = true
	b.grown.Broadcast()
	if b.isDirect {
		b.abort()
	}
}

// Read implements [io.Reader].
func (b *body) Read(p []byte) (int, error) {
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

// next waits for the next part that was received. It returns nothing if the client must read directly.
func (b *body) next(limit int) ([]byte, error) {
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
func (b *body) SupportsBodyWriteTo() bool { return true }

// WriteTo implements [io.WriterTo]. It sends what the cache has received. If the client reads directly, source sends the rest.
func (b *body) WriteTo(w io.Writer) (written int64, err error) {
	// ReadFrom sends small parts at once, while Write leaves them in the buffer of fasthttp. See TestCachePassesSmallPartsOn.
	// The last byte goes through Write. So it waits until the response is stored, and the client's next request is a hit.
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
func (b *body) copyTrailers() {
	if b.hasTrailers {
		return
	}
	b.hasTrailers = true
	header.CopyTrailers(b.from, b.to)
}

// Close implements [io.Closer]. It is called by the leader, also if that does not read the body.
func (b *body) Close() error {
	b.mu.Lock()
	isFirst, isDirect := !b.isClosed, b.isDirect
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

// closeSource gives the connection to the upstream back.
func (b *body) closeSource() error {
	if closer, ok := b.source.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
