package cache

import (
	"io"
)

const (
	// maxWhole is the size of the largest body that is sent in one write, in bytes. A larger body is sent in parts,
	// because the write timeout applies to each write, and a slow client could not take all of it in time.
	maxWhole = 64 << 10
	// partSize is how many bytes of a larger body are sent in one write.
	partSize = 32 << 10
)

// canSend reports whether b can be sent within the memory limit for pinned bodies. A slow client keeps a body in memory
// even after it was evicted, so the large bodies that are being sent (pinned) may take at most a quarter of MaxBytes.
func (c *Cache) canSend(b *storedBody) bool {
	if len(b.data) <= maxWhole || b.readers.Load() > 0 {
		return true // the body is small, or already pinned
	}
	return int(c.pinned.Load())+cap(b.data) <= c.options.MaxBytes/4
}

// pin counts a large body against the memory limit of [Cache.canSend] until unpin is called. A body with several
// readers is counted once, and a small body is not counted.
func (c *Cache) pin(b *storedBody) {
	if len(b.data) <= maxWhole {
		return
	}

	readers := b.readers.Add(1)
	if readers == 1 {
		c.pinned.Add(int64(cap(b.data)))
	}
}

// unpin undoes one call to pin.
func (c *Cache) unpin(b *storedBody) {
	if len(b.data) <= maxWhole {
		return
	}

	readers := b.readers.Add(-1)
	if readers == 0 {
		c.pinned.Add(-int64(cap(b.data)))
	}
}

// reserve reserves memory for a body that is being received. It returns false if not enough is left.
func (c *Cache) reserve(bytes int) bool {
	total := c.receiving.Add(int64(bytes))
	if total > int64(c.options.MaxBytes/maxShare) {
		c.receiving.Add(-int64(bytes))
		return false
	}
	return true
}

// largeBody streams a stored body that is larger than maxWhole to a client, in writes of partSize bytes.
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
