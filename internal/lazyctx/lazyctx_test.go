package lazyctx

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestCancelReachesAllThatWaitWheneverTheyBegin(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := WithCancel(context.Background())
		var calls atomic.Int32
		count := func() { calls.Add(1) }

		first := AfterFunc(ctx, count)
		AfterFunc(ctx, count)
		child, cancelChild := context.WithCancel(ctx)
		defer cancelChild()
		if ctx.Err() != nil {
			t.Fatalf("before cancel, the error is %v", ctx.Err())
		}

		cancel()
		cancel()
		AfterFunc(ctx, count)
		synctest.Wait()

		if calls.Load() != 3 {
			t.Errorf("%d functions were called, want all 3", calls.Load())
		}
		if first.Stop() {
			t.Error("Stop returns true for a function that was called")
		}
		if !errors.Is(ctx.Err(), context.Canceled) || !errors.Is(child.Err(), context.Canceled) {
			t.Errorf("the error is %v, and %v for the child; want both canceled", ctx.Err(), child.Err())
		}
	})
}

func TestDoneIsClosedIfItIsFirstCalledAfterCancel(t *testing.T) {
	t.Parallel()

	ctx, cancel := WithCancel(context.Background())
	cancel()

	select {
	case <-ctx.Done():
	default:
		t.Error("the channel is open")
	}
}

// A retry registers its connection after the first attempt has stopped, which may then stop again.
func TestSecondStopLeavesALaterFunctionAlone(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := WithCancel(context.Background())
		var wasCalled atomic.Bool

		first := AfterFunc(ctx, func() { t.Error("the function that was stopped is called") })
		if !first.Stop() {
			t.Error("the first Stop returns false")
		}
		AfterFunc(ctx, func() { wasCalled.Store(true) })
		if first.Stop() {
			t.Error("the second Stop returns true")
		}

		cancel()
		synctest.Wait()
		if !wasCalled.Load() {
			t.Error("the later function is not called")
		}
	})
}

func TestValuesOfTheParentStayVisible(t *testing.T) {
	t.Parallel()

	type key struct{}
	ctx, cancel := WithCancel(context.WithValue(context.Background(), key{}, "trace"))
	defer cancel()

	before := ctx.Value(key{})
	ctx.Done()
	after := ctx.Value(key{})

	if before != "trace" || after != "trace" {
		t.Errorf("got %v before Done and %v after it, want trace", before, after)
	}
}

func TestOneFunctionAllocatesNothing(t *testing.T) {
	ctx, cancel := WithCancel(context.Background())
	defer cancel()

	allocations := testing.AllocsPerRun(100, func() {
		registration := AfterFunc(ctx, cancel)
		registration.Stop()
	})
	if allocations > 0 {
		t.Errorf("%.0f allocations, want none", allocations)
	}
}
