package transport

import (
	"io"

	"github.com/go-api-gateway-pro/gateway/internal/buffers"
)

// tunnelBufferSize is the size of the buffer that each direction keeps, even while it is idle.
const tunnelBufferSize = 4 << 10

// largeTunnelBuffers are borrowed for the rest of a message that exceeds tunnelBufferSize.
//
//nolint:gochecknoglobals // a pool is shared by nature
var largeTunnelBuffers = buffers.Pool{Size: 64 << 10, Max: 64} // 4 MiB

// tunnelBuffer is the buffer for one direction of a tunnel. Unlike the buffer of [buffers.Copy], it is small again
// after each read that has not filled it, because the next message may not come for hours. Only a message that ends
// exactly with the buffer keeps the large one until the next. If all are in use, messages take more system calls.
type tunnelBuffer struct {
	small []byte
	large *[]byte // from largeTunnelBuffers, or nil

	isFull bool // the last read has filled the buffer, so more has probably arrived
}

// read reads once. The data is valid until the next call.
func (b *tunnelBuffer) read(r io.Reader) ([]byte, error) {
	if !b.isFull {
		b.shrink()
	} else if b.large == nil {
		b.large = largeTunnelBuffers.Get()
	}

	buffer := b.small
	if b.large != nil {
		buffer = *b.large
	}

	n, err := r.Read(buffer)
	b.isFull = n == len(buffer)
	return buffer[:n], err
}

// shrink returns the large buffer, if there is one.
func (b *tunnelBuffer) shrink() {
	if b.large != nil {
		largeTunnelBuffers.Put(b.large)
		b.large = nil
	}
}
