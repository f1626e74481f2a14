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
		if got := gcPercent(usual, live<<20, cached<<20); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
	f("no cache", 100, 320, 0, 100)
	f("many connections", 100, 480, 256, 20)
	f("another GOGC", 200, 480, 256, 40)
	f("1,000 downloads beside a small cache", 100, 80, 32, 5)
	f("little else", 100, 300, 256, 10)
	f("a small cache", 100, 16, 15, 25)
	f("filled since the last collection", 100, 10, 256, 100)
	f("no collection yet", 100, 0, 0, 100)
}

// testCache has the whole heap while it is full.
type testCache struct {
	isFull        atomic.Bool
	fragmentation atomic.Int64
}

func (c *testCache) CachedBytes() int {
	if c.isFull.Load() {
		return int(readMetric("/gc/heap/live:bytes"))
	}
	return 0
}

func (c *testCache) SetFragmentation(bytes int) { c.fragmentation.Store(int64(bytes)) }

// It is not parallel, because the process has one garbage collector.
func TestGCFollowsTheCache(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var cache testCache
	adjustGC(ctx, &cache)
	defer runtime.KeepAlive(make([]byte, 8*minGrowth))
	for _, want := range []uint64{12, 100} {
		cache.isFull.Store(want < 100)
		testutil.Eventually(t, "the garbage collector is adjusted", func() bool {
			runtime.GC()
			return readMetric("/gc/gogc:percent") == want
		})
	}

	paths := make([][]byte, 32<<10)
	for i := range paths {
		paths[i] = make([]byte, 1<<10)
	}
	for i := range paths {
		paths[i] = paths[i-i%8] // one of eight stays, so 28 of 32 MiB are gaps
	}
	testutil.Eventually(t, "the cache knows the gaps", func() bool {
		runtime.GC()
		return cache.fragmentation.Load() > 20<<20
	})
	runtime.KeepAlive(paths)
}
