package header

import (
	"runtime"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
)

// liveHeapBytes returns the size of all objects that are still in use.
func liveHeapBytes() int {
	runtime.GC() // two collections also empty fasthttp's pools
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// A server reuses one request per connection, and Reset keeps its buffers. Without trimming, one large request would
// cost memory for as long as its connection is open. The test is not parallel, because it measures the whole heap.
func TestTrimmedRequestKeepsNoLargeBuffer(t *testing.T) {
	const connections = 20                         // so that other changes of the heap do not matter
	large := strings.Repeat("x", 8*maxReusedBytes) // a request may keep maxReusedBytes, which is 32 KiB

	f := func(name string, grow func(*fasthttp.Request)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			requests := make([]fasthttp.Request, connections)
			before := liveHeapBytes()

			for i := range requests {
				grow(&requests[i])
				TrimRequest(&requests[i])
				requests[i].Reset()
			}

			kept := (liveHeapBytes() - before) / connections
			runtime.KeepAlive(requests)
			if kept > maxReusedBytes {
				t.Errorf("each request keeps %d bytes, want at most %d", kept, maxReusedBytes)
			}
		})
	}

	f("a long path", func(r *fasthttp.Request) { r.URI().SetPath("/" + large) })
	f("a long query argument", func(r *fasthttp.Request) { r.URI().QueryArgs().Set("q", large) })
	f("a long header", func(r *fasthttp.Request) { r.Header.Set("X-Large", large) })
	f("a long form argument", func(r *fasthttp.Request) { r.PostArgs().Set("q", large) })
}
