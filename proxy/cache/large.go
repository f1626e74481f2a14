package cache

import (
	"io"
)

const (
	// maxWhole is the largest body that is written at once. Each write has a time limit, which slow clients would miss
	// with a larger one.
	maxWhole = 64 << 10
	// partSize is how much of a larger body is written at once.
	partSize = 32 << 10
)

// canSend reports whether there is room for one more pinned body. A slow client keeps a body in memory after it was
// evicted.
func (c *Cache) canSend(b *storedBody) bool {
	return len(b.data) <= maxWhole || b.readers.Load() > 0 || int(c.pinned.Load())+cap(b.data) <= c.options.MaxBytes/4
}

// pin counts the memory of a large body until unpin is called, once for all its readers.
func (c *Cache) pin(b *storedBody) {
	if len(b.data) > maxWhole && b.readers.Add(1) == 1 {
		c.pinned.Add(int64(cap(b.data)))
	}
}

func (c *Cache) unpin(b *storedBody) {
	if len(b.data) > maxWhole && b.readers.Add(-1) == 0 {
		c.pinned.Add(-int64(cap(b.data)))
	}
}

// reserve counts memory for a body that is being received. It returns false if there is too little.
func (c *Cache) reserve(bytes int) bool {
	if c.receiving.Add(int64(bytes)) > int64(c.options.MaxBytes/maxShare) {
		c.receiving.Add(-int64(bytes))
		return false
	}
	return true
}

// largeBody sends a stored body in parts.
type largeBody struct {
	rest    []byte
	onClose func()
}

// Read implements [io.Reader].
func (b *largeBody) Read(p []byte) (int, error) {
	if len(b.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// SupportsBodyWriteTo makes fasthttp use WriteTo.
func (b *largeBody) SupportsBodyWriteTo() bool { return true }

// WriteTo implements [io.WriterTo].
func (b *largeBody) WriteTo(w io.Writer) (written int64, err error) {
	for len(b.rest) > 0 && err == nil {
		var n int
		n, err = w.Write(b.rest[:min(partSize, len(b.rest))])
		b.rest = b.rest[n:]
		written += int64(n)
	}
	return written, err
}

// Close implements [io.Closer].
func (b *largeBody) Close() error {
	b.onClose()
	return nil
}
