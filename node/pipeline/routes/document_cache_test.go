package routes

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

// Each load holds up to 4 MiB while it waits for its translation.
func TestReadersOfManyDocumentsWaitForFourLoads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		documents := newDocumentCache(budget.New("", budget.Quarter(1<<20), nil), time.Now)
		var started, served atomic.Int64
		load := func() ([]byte, error) {
			started.Add(1)
			time.Sleep(time.Second)
			return []byte("{}"), nil
		}

		var readers sync.WaitGroup
		for range 20 {
			readers.Go(func() {
				if body, _ := documents.cached(load)(); string(body) == "{}" {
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

func TestDocumentTakesBuffersUntilItExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		buffers := budget.New("", budget.Limit{Total: 1000}, nil)
		loads := 0
		read := newDocumentCache(buffers, time.Now).cached(func() ([]byte, error) {
			loads++
			return make([]byte, 600), nil // more than the share of all documents
		})
		uploadFits := func() bool { return buffers.Acquire(netip.Addr{}, 1000) == nil }

		_, _ = read()
		_, _ = read()
		if loads != 1 || uploadFits() {
			t.Errorf("got %d loads and %d used bytes, want 1 and 600", loads, buffers.Used())
		}

		time.Sleep(documentTTL + time.Second)
		if !uploadFits() {
			t.Errorf("%d bytes are used after the document has expired, want 0", buffers.Used())
		}
	})
}
