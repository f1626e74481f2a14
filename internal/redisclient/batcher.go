package redisclient

import (
	"context"
	"runtime"
	"sync"
)

const (
	// MaxBatch is the largest number of calls in one write to Redis.
	MaxBatch = 128
	// maxPending is how many calls can wait for a worker.
	maxPending = 4096
)

// Batcher groups Redis calls that are pending at the same time into one pipeline, so that they share one write. A
// worker collects the pending calls, sends them and waits for the replies. Meanwhile, another worker collects the calls
// that arrive. No call is delayed to fill a batch.
type Batcher[T any] struct {
	client *Client
	send   func(batch []T)
	wake   chan struct{} // holds a value while a worker should collect

	mu         sync.Mutex
	pending    []T
	collecting bool // a worker was woken and has not collected yet
}

// NewBatcher returns a Batcher whose workers call send concurrently. send may change the slice, but must not keep it.
func NewBatcher[T any](client *Client, send func(batch []T)) *Batcher[T] {
	return &Batcher[T]{client: client, send: send, wake: make(chan struct{}, 1)}
}

// Run sends batches until ctx is canceled, with one worker for each of the [MinConns] connections.
func (b *Batcher[T]) Run(ctx context.Context) {
	var workers sync.WaitGroup
	for range MinConns {
		workers.Go(func() { b.work(ctx) })
	}
	workers.Wait()
}

// Add queues a call without blocking. It returns false if too many are pending.
func (b *Batcher[T]) Add(call T) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	// While the node is behind, it is not Redis that lets calls pile up. Their number is then bounded by the requests
	// in progress, until the breaker opens.
	if len(b.pending) >= maxPending && b.client.lag() == 0 {
		return false
	}

	b.pending = append(b.pending, call)
	b.wakeLocked()
	return true
}

// TakePending removes and returns the calls that no worker has collected. Use it after [Batcher.Run] has returned.
func (b *Batcher[T]) TakePending() []T {
	b.mu.Lock()
	defer b.mu.Unlock()

	pending := b.pending
	b.pending = nil

	return pending
}

// wakeLocked wakes up a worker, unless one is already about to collect.
func (b *Batcher[T]) wakeLocked() {
	if !b.collecting {
		b.collecting = true
		b.wake <- struct{}{} // never blocks, because the channel never has more than this one value
	}
}

// work is one worker. It sends batches until ctx is canceled.
func (b *Batcher[T]) work(ctx context.Context) {
	batch := make([]T, 0, MaxBatch)
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.wake:
		}

		// Let other requests add their calls first, because larger batches cost less.
		runtime.Gosched()

		batch = b.collect(batch[:0])
		b.send(batch)
		clear(batch)
	}
}

// collect moves up to [MaxBatch] pending calls into batch, which must be empty. If more are pending, it wakes up the
// next worker.
func (b *Batcher[T]) collect(batch []T) []T {
	b.mu.Lock()
	defer b.mu.Unlock()

	size := min(len(b.pending), MaxBatch)
	batch = append(batch, b.pending[:size]...)

	// Move the remaining calls to the front.
	remaining := copy(b.pending, b.pending[len(batch):])
	clear(b.pending[remaining:])
	b.pending = b.pending[:remaining]

	b.collecting = false
	if remaining > 0 {
		b.wakeLocked()
	}
	return batch
}
