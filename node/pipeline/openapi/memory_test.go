package openapi_test

import (
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// routesWithDocuments returns count routes with the names api0, api1 and so on.
func routesWithDocuments(count int) (routes []string) {
	for i := range count {
		routes = append(routes, fmt.Sprintf("name: api%d, path: /*, hosts: [api%d.test]", i, i))
	}
	return routes
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // the second collection empties the pools
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// Anybody can ask for the document of each open route. The test is not parallel, because it measures the heap of the
// whole process.
func TestDocumentsOfManyRoutesShareOneBound(t *testing.T) {
	const routes = 40
	var fetches atomic.Int64
	large := `{"openapi": "3.0.3", "paths": {"/a": {"get": {"summary": "` + strings.Repeat("a", 500_000) + `"}}}}`
	c := configure(t, func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		io.WriteString(w, large)
	}, routesWithDocuments(routes)...)
	c.Server = "drain_delay_ms: 0, max_buffered_bytes: 16777216" // 2 MiB for documents
	n := harness.StartWithClock(t, c.YAML(), testutil.NewClock(time.Now()).Now)
	before := liveHeap()

	for i := range routes {
		if got := n.Get(fmt.Sprint("/openapi.json?api=api", i)).Status; got != http.StatusOK {
			t.Fatalf("document %d: got status %d, want 200", i, got)
		}
	}

	if got, want := liveHeap()-before, 6<<20; got > want {
		t.Errorf("documents of 20 MB hold %d bytes, want at most %d", got, want)
	}

	fetches.Store(0)
	if got := n.Get("/openapi.json?api=api0").Status; got != http.StatusOK || fetches.Load() == 0 {
		t.Errorf("an evicted document: got status %d after %d fetches, want 200 after a new one", got, fetches.Load())
	}
}
