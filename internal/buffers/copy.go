package buffers

import (
	"errors"
	"io"
	"sync"
)

const smallCopyBuffer = 16 << 10

//nolint:gochecknoglobals // a pool is shared by nature
var (
	smallCopyBuffers = sync.Pool{New: func() any { return new([smallCopyBuffer]byte) }}
	largeCopyBuffers = Pool{Size: 64 << 10, Max: 64} // 4 MiB
)

// Copy copies src to dst, and passes each part on at once. Unlike [io.Copy], it only calls Read and Write.
//
// It takes a large buffer after a read of 8 KiB or more, if one is free, and returns it after a smaller
// read. So thousands of event streams or slow downloads need little memory. A copy keeps its large buffer
// while it waits for src or dst.
func Copy(dst io.Writer, src io.Reader) (written int64, err error) {
	small := smallCopyBuffers.Get().(*[smallCopyBuffer]byte)
	defer smallCopyBuffers.Put(small)
	var large *[]byte
	releaseLarge := func() {
		if large != nil {
			largeCopyBuffers.Put(large)
			large = nil
		}
	}
	defer releaseLarge()
	for {
		buffer := small[:]
		if large != nil {
			buffer = *large
		}
		n, readErr := src.Read(buffer)
		if n > 0 {
			sent, err := dst.Write(buffer[:n])
			if written += int64(sent); err != nil {
				return written, err
			}
		}
		switch {
		case errors.Is(readErr, io.EOF):
			return written, nil
		case readErr != nil:
			return written, readErr
		case n < smallCopyBuffer/2:
			releaseLarge()
		case large == nil:
			large = largeCopyBuffers.Get()
		}
	}
}
