package testutil

import "runtime"

// LiveHeap returns the bytes of all objects that the process can still reach. A test that calls it cannot be parallel.
func LiveHeap() int {
	runtime.GC()
	runtime.GC() // the second collection empties each sync.Pool

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}
