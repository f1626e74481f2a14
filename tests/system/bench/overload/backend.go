//go:build linux

package main

import (
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const (
	workers  = 8
	meanWork = 40 * time.Millisecond
	capacity = float64(workers * time.Second / meanWork) // requests per second
)

// backend has an unbounded queue, and also does the work of requests whose clients have left. It only keeps a timetable
// of its workers, so a busy machine does not lower its capacity.
type backend struct {
	requests atomic.Int64
	fails    atomic.Bool
	work     atomic.Int64 // mean of a request, in nanoseconds

	mu     sync.Mutex
	freeAt []time.Time // of each worker
}

func newBackend(workers int) *backend {
	b := &backend{freeAt: make([]time.Time, workers)}
	b.work.Store(int64(meanWork))
	return b
}

func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	number := b.requests.Add(1)
	if b.fails.Load() {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	const sigma = 0.3 // of a log-normal distribution
	deviation := rand.New(rand.NewPCG(*seed, uint64(number))).NormFloat64()
	work := time.Duration(float64(b.work.Load()) * math.Exp(sigma*deviation-sigma*sigma/2))
	harness.Sleep(r.Context(), time.Until(b.schedule(time.Now(), work)))
}

// schedule gives work to the worker that is free first, and returns when it will be done.
func (b *backend) schedule(now time.Time, work time.Duration) time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.freeAt, slices.MinFunc(b.freeAt, time.Time.Compare))
	b.freeAt[i] = now.Add(max(b.freeAt[i].Sub(now), 0) + work)
	return b.freeAt[i]
}
