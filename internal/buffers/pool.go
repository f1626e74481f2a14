// Package buffers has pools of buffers with a bounded size, and the loop that copies bodies.
package buffers

import (
	"sync"
	"sync/atomic"
)

// Pool holds optional buffers, which only improve performance. Their number is limited, because clients that do not
// read keep theirs.
type Pool struct {
	Size int   // bytes per buffer
	Max  int32 // buffers in use

	inUse atomic.Int32
	pool  sync.Pool
}

// Get returns a buffer, or nil if too many are in use. The caller must then do without.
func (b *Pool) Get() *[]byte {
	if b.inUse.Add(1) > b.Max {
		b.inUse.Add(-1)
		return nil
	}
	if buffer, ok := b.pool.Get().(*[]byte); ok {
		return buffer
	}
	return new(make([]byte, b.Size))
}

// Put returns a buffer from Get.
func (b *Pool) Put(buffer *[]byte) {
	b.pool.Put(buffer)
	b.inUse.Add(-1)
}
