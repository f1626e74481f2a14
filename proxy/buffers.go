package proxy

import (
	"bufio"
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
)

func acquireReader(c *conn) *bufio.Reader {
	r := readers.Get().(*bufio.Reader)
	r.Reset(c)
	return r
}

func releaseReader(r *bufio.Reader) {
	if r.Size() >= bufferSize { // see releaseBuffer
		readers.Put(r)
	}
}

// releaseBuffer releases the buffer of r, which must be empty. After that, r reads directly from c.
func releaseBuffer(r *bufio.Reader, c *conn) {
	if r.Size() >= bufferSize {
		readers.Put(new(*r))
		*r = *bufio.NewReaderSize(c, 0) // it gets 16 bytes, and larger reads bypass them
	}
}

func acquireWriter(c *conn) *bufio.Writer {
	w := writers.Get().(*bufio.Writer)
	w.Reset(c)
	return w
}

func releaseWriter(w *bufio.Writer) { writers.Put(w) }
