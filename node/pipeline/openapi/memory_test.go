package openapi_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Anybody can ask for the document of each open route. All documents together get an eighth of max_buffered_bytes,
// which is 2 MiB here. The test is not parallel, because it measures the heap of the whole process.
func TestDocumentsOfManyRoutesShareOneBound(t *testing.T) {
	const routeCount = 40
	var fetches atomic.Int64
	large := `{"openapi": "3.0.3", "paths": {"/a": {"get": {"summary": "` + strings.Repeat("a", 500_000) + `"}}}}`
	upstream := startUpstream(t, func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		io.WriteString(w, large)
	})

	routes := "routes:\n"
	for i := range routeCount {
		routes += fmt.Sprintf("  - {name: api%d, path: /*, hosts: [api%d.test]}\n", i, i)
	}
	frozen := testutil.NewClock(time.Now()) // so that no document expires
	node := harness.StartWithClock(t, configFile(routes, "max_buffered_bytes: 16777216"), frozen.Now, upstream)
	before := testutil.LiveHeap()

	for i := range routeCount {
		if got := node.Get(fmt.Sprint("/openapi.json?api=api", i)).Status; got != http.StatusOK {
			t.Fatalf("document %d: got status %d, want 200", i, got)
		}
	}

	want := 6 << 20 // the 2 MiB, and room for whatever else the requests leave behind
	if got := testutil.LiveHeap() - before; got > want {
		t.Errorf("40 documents of 500 kB hold %d bytes, want at most %d", got, want)
	}

	// The oldest document was evicted, and is fetched again.
	fetches.Store(0)
	if got := node.Get("/openapi.json?api=api0").Status; got != http.StatusOK || fetches.Load() == 0 {
		t.Errorf("an evicted document: got status %d after %d fetches, want 200 after a new one", got, fetches.Load())
	}
}
