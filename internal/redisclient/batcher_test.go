package redisclient

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A batcher has one worker for each of the MinConns connections, which are 4. It never delays a call to fill a batch.
func TestBatcherSendsPendingCallsTogether(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var batchSizes []int
		redisReplies := make(chan struct{})
		batcher := NewBatcher(&Client{lag: noLag}, func(batch []int) {
			mu.Lock()
			batchSizes = append(batchSizes, len(batch))
			mu.Unlock()
			<-redisReplies
		})
		go batcher.Run(t.Context())

		// Each of the four workers sends a single call at once, and then waits for Redis.
		for call := range MinConns {
			batcher.Add(call)
			synctest.Wait()
		}

		// Meanwhile, more calls arrive than fit into one batch.
		for call := range MaxBatch + 3 {
			batcher.Add(call)
		}
		synctest.Wait()
		close(redisReplies)
		synctest.Wait()

		slices.Sort(batchSizes)
		if want := []int{1, 1, 1, 1, 3, MaxBatch}; !slices.Equal(batchSizes, want) {
			t.Errorf("sent batches of %v, want %v", batchSizes, want)
		}
	})
}

func TestBatcherIsBounded(t *testing.T) {
	t.Parallel()
	batcher := NewBatcher(&Client{lag: noLag}, func([]int) {}) // does not run, so all calls stay pending

	for call := range maxPending {
		if !batcher.Add(call) {
			t.Fatalf("call %d is refused, want room for %d", call+1, maxPending)
		}
	}

	if batcher.Add(maxPending) {
		t.Errorf("more than %d calls are pending", maxPending)
	}
}

// A call that the batcher refuses is decided without Redis.
func TestBatcherRefusesNoCallWhileTheNodeIsBehind(t *testing.T) {
	t.Parallel()
	batcher := NewBatcher(&Client{lag: behindFor(time.Hour)}, func([]int) {})

	for call := range 2 * maxPending {
		if !batcher.Add(call) {
			t.Fatalf("call %d is refused", call+1)
		}
	}
}
