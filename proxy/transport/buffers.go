package transport

import (
	"bufio"
	"bytes"
	"io"
	"sync"
)

// bufferSize is enough for most headers. Large cookies and tokens exceed the usual 4 KiB.
const bufferSize = 16 << 10

// The buffers of HTTP/1.1 connections to upstreams.
//
//nolint:gochecknoglobals // a pool is shared by nature
var (
	readers = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, bufferSize) }}
	writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, bufferSize) }}
	// largeReaders are for large headers only. In one pool, they would replace all small readers. See
	// TestStreamsDoNotGetLargeBuffers.
	largeReaders = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, MaxResponseHeader) }}
)

func (c *conn) acquireReader() {
	c.reader = readers.Get().(*bufio.Reader)
	c.reader.Reset(c)
}

// growReader switches to a buffer for the largest header, without losing what was already read.
func (c *conn) growReader() {
	read, _ := c.reader.Peek(c.reader.Buffered()) // does not block
	large := largeReaders.Get().(*bufio.Reader)
	large.Reset(io.MultiReader(bytes.NewReader(bytes.Clone(read)), c))
	releaseReader(c.reader)
	c.reader = large
}

// releaseReader returns r to the pool for its size.
func releaseReader(r *bufio.Reader) {
	if r.Size() == bufferSize {
		readers.Put(r)
	} else {
		largeReaders.Put(r)
	}
}
