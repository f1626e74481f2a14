// Package buffers provides bounded pools of buffers, and the loop that copies bodies.
package buffers

import (
	"sync"
	"sync/atomic"
)

// Pool holds buffers that speed up I/O, but that callers can do without. It limits how many are in use, because a
// client that does not read its response ties up a buffer, and many such clients could exhaust the memory.
type Pool struct {
	Size int   // bytes per buffer
	Max  int32 // how many buffers can be in use at once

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

// Put returns a buffer from [Pool.Get] to the pool.
func (b *Pool) Put(buffer *[]byte) {
	b.pool.Put(buffer)
	b.inUse.Add(-1)
}
