package redisclient

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
)

func TestBatcherSendsPendingCallsTogether(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var sizes []int
		hold := make(chan struct{})
		b := NewBatcher(func(batch []int) {
			mu.Lock()
			sizes = append(sizes, len(batch))
			mu.Unlock()
			<-hold
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go b.Run(ctx)
		add := func(n int) {
			for i := range n {
				b.Add(i)
			}
			synctest.Wait()
		}
		for range MinConns {
			add(1) // keeps one worker busy
		}
		add(MaxBatch + 3)
		close(hold)
		synctest.Wait()
		slices.Sort(sizes)
		if !slices.Equal(sizes, []int{1, 1, 1, 1, 3, MaxBatch}) {
			t.Errorf("sent batches of %v", sizes)
		}
	})
}

func TestBatcherIsBounded(t *testing.T) {
	t.Parallel()
	b := NewBatcher(func([]int) {})
	for range maxPending {
		if !b.Add(0) {
			t.Fatal("too many are pending")
		}
	}
	if b.Add(0) {
		t.Error("more than the maximum are pending")
	}
}
