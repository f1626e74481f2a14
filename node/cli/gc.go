package cli

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// cacheMemory is the cache of a node.
type cacheMemory interface {
	CachedBytes() int
	SetFragmentation(bytes int)
}

// adjustGC keeps the garbage collector from doubling the memory of the cache, until ctx ends. By default, Go lets the heap grow to twice what
// is in use, so a full cache of 256 MiB would need more than 512.
func adjustGC(ctx context.Context, cache cacheMemory) {
	usual := int(readMetric("/gc/gogc:percent"))
	if usual <= 0 {
		return // GOGC=off
	}
	var afterCollection func(percent int)
	afterCollection = func(percent int) {
		cache.SetFragmentation(int(readMetric("/memory/classes/heap/unused:bytes")))
		next := gcPercent(usual, int(readMetric("/gc/heap/live:bytes")), cache.CachedBytes())
		if next != percent {
			debug.SetGCPercent(next)
		}
		if ctx.Err() == nil {
			runtime.AddCleanup(new(*int), afterCollection, next) // runs when the next collection has freed this value
		}
	}
	afterCollection(usual)
}

// minGrowth is how many bytes the heap may grow at least, as with Go's smallest heap. Without it, a nearly empty cache would cause many collections.
const minGrowth = 4 << 20

// maxUncounted is about the memory of 1,000 downloads, in bytes.
const maxUncounted = 128 << 20

// gcPercent returns by how much the heap may grow between two collections, as GOGC does. The cache does not count. Other memory counts only above
// twice the cache, or above maxUncounted if that is less. So the process stays near 1.5 times the size of the cache, also with many connections.
// But at least an eighth of the cache counts, or collections would be too frequent.
//
// Example: the cache has 256 MiB. If 400 MiB are in use, the heap may grow by 32. If 480 are in use, it may grow by 96, which is 20 %.
func gcPercent(usual, live, cached int) int {
	if live == 0 {
		return usual // there was no collection yet
	}
	return min(usual, max(1, usual*max(live-cached-min(2*cached, maxUncounted), cached/8, minGrowth)/live))
}

func readMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
