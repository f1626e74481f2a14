package cli

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

func TestGCPercent(t *testing.T) {
	t.Parallel()
	f := func(name string, usual, live, cached, want int) {
		t.Helper()
		if got := gcPercent(usual, live, cached); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
	f("no cache", 100, 320, 0, 100)
	f("many connections", 100, 400, 256, 20)
	f("another GOGC", 200, 400, 256, 40)
	f("little else", 100, 300, 256, 10)
	f("filled since the last collection", 100, 10, 256, 100)
	f("no collection yet", 100, 0, 0, 100)
}

// It is not parallel, because the process has one garbage collector.
func TestGCFollowsTheCache(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var isFull atomic.Bool
	adjustGC(ctx, func() int {
		if isFull.Load() {
			return int(readMetric("/gc/heap/live:bytes"))
		}
		return 0
	})
	for _, want := range []uint64{12, 100} {
		isFull.Store(want < 100)
		testutil.Eventually(t, "the garbage collector is adjusted", func() bool {
			runtime.GC()
			return readMetric("/gc/gogc:percent") == want
		})
	}
}
