package routes

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// newTestDocuments returns a cache of a node with a max_buffered_bytes of 8,000. Documents get 1,000 of these.
func newTestDocuments() *documentCache {
	return newDocumentCache(budget.New("", budget.Quarter(8000), nil), time.Now)
}

// Each load of a large document holds up to 4 MiB while it waits for its translation. So only four of them
// (maxLargeLoads) run at once.
func TestReadersOfManyLargeDocumentsWaitForFourLoads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		documents := newTestDocuments()
		var started, served atomic.Int64

		// A load first tries with a limit of 256 KiB, which needs no permit, and then with 4 MiB. These documents
		// pretend to have 1 MiB.
		load := func(maxBytes int) ([]byte, error) {
			if maxBytes < 1<<20 {
				return nil, proxy.ErrFetchTooLarge
			}
			started.Add(1)
			time.Sleep(time.Second)
			return []byte("{}"), nil
		}

		var readers sync.WaitGroup
		for range 20 {
			readers.Go(func() {
				read := documents.cached(load) // another document for each reader
				body, _ := read()
				if string(body) == "{}" {
					served.Add(1)
				}
			})
		}
		synctest.Wait()
		atOnce := started.Load()
		readers.Wait()

		if atOnce != 4 || served.Load() != 20 {
			t.Errorf("got %d loads at once and %d served readers, want 4 and 20", atOnce, served.Load())
		}
	})
}

// There are only four permits for loads (maxLargeLoads). A load needs one only once its document has turned out to be
// large, so upstreams that hang cannot use them up.
func TestHangingUpstreamsDelayNoOtherDocument(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		documents := newTestDocuments()
		var readers sync.WaitGroup
		defer readers.Wait()

		// Twenty loads hang until their timeout.
		for range 20 {
			read := documents.cached(func(int) ([]byte, error) {
				time.Sleep(documentTimeout)
				return nil, context.DeadlineExceeded
			})
			readers.Go(func() { _, _ = read() })
		}
		synctest.Wait()

		readHealthy := documents.cached(func(int) ([]byte, error) { return []byte("{}"), nil })
		began := time.Now()
		_, err := readHealthy()

		if took := time.Since(began); err != nil || took > 0 {
			t.Errorf("got %v after %s, want the document at once", err, took)
		}
	})
}

// An evicted document is loaded again at most once a second.
func TestDocumentsThatEvictEachOtherDoNotFloodTheirUpstream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		documents := newTestDocuments()
		load := func(int) ([]byte, error) { return make([]byte, 600), nil } // the cache holds 1,000 bytes
		first := documents.cached(load)
		second := documents.cached(load)

		began := time.Now()
		for range 5 {
			_, _ = first()
			_, _ = second()
		}

		want := 4 * time.Second // between five rounds
		if got := time.Since(began); got != want {
			t.Errorf("five loads of each have taken %s, want %s", got, want)
		}
	})
}

func TestDocumentTakesBuffersUntilItExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		documents := newTestDocuments()
		loads := 0
		read := documents.cached(func(int) ([]byte, error) {
			loads++
			return make([]byte, 1500), nil // above the cache's 1,000 bytes, but the only document
		})

		_, _ = read()
		_, _ = read()
		if used := documents.buffers.Used(); loads != 1 || used != 1500 {
			t.Errorf("got %d loads and %d used bytes, want 1 and 1500", loads, used)
		}

		time.Sleep(documentTTL + time.Second) // 10 s, and one more
		if used := documents.buffers.Used(); used != 0 {
			t.Errorf("%d bytes are used after the document has expired, want 0", used)
		}
	})
}
