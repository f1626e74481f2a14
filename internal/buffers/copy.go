package buffers

import (
	"errors"
	"io"
	"math"
)

//nolint:gochecknoglobals // a pool is shared by nature
var (
	smallCopyBuffers  = Pool{Size: 2 << 10, Max: math.MaxInt32} // enough for most events
	mediumCopyBuffers = Pool{Size: 16 << 10, Max: math.MaxInt32}
	largeCopyBuffers  = Pool{Size: 64 << 10, Max: 64} // 4 MiB
)

// Copy copies src to dst, and writes each chunk as soon as it has read it. Unlike [io.Copy], it only calls Read and
// Write.
//
// A copy keeps its buffer while it waits for src or dst. So it starts with a small buffer, and uses a larger one only
// after a large chunk. That way, thousands of event streams or slow downloads need little memory.
func Copy(dst io.Writer, src io.Reader) (written int64, err error) {
	pool, buffer := copyBufferAfter(0)
	defer func() { pool.Put(buffer) }()

	for {
		n, readErr := src.Read(*buffer)
		if n > 0 {
			sent, err := dst.Write((*buffer)[:n])
			written += int64(sent)
			if err != nil {
				return written, err
			}
		}

		if errors.Is(readErr, io.EOF) {
			return written, nil
		}
		if readErr != nil {
			return written, readErr
		}

		pool.Put(buffer)
		pool, buffer = copyBufferAfter(n)
	}
}

// copyBufferAfter returns the buffer to use after a chunk of n bytes, and its pool. That is the smallest buffer that
// the chunk would fill less than half, or else the largest one that is available.
func copyBufferAfter(n int) (*Pool, *[]byte) {
	if n < smallCopyBuffers.Size/2 {
		return &smallCopyBuffers, smallCopyBuffers.Get()
	}
	if n >= mediumCopyBuffers.Size/2 {
		if large := largeCopyBuffers.Get(); large != nil {
			return &largeCopyBuffers, large
		}
	}
	return &mediumCopyBuffers, mediumCopyBuffers.Get()
}
