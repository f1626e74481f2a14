package pipeline

import (
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"
)

// Stats counts the requests of the last second for the cluster page. Latencies are counted in power-of-two buckets of
// microseconds.
type Stats struct {
	latencies   [40]atomic.Uint64
	errors      atomic.Uint64
	rateLimited atomic.Uint64
}

// Second is what [Stats] counted in one second.
type Second struct {
	Requests    uint64
	Errors      uint64 // responses with 5xx
	RateLimited uint64 // responses with 429
	P99         time.Duration
}

func (s *Stats) observe(status int, took time.Duration) {
	i := bits.Len64(uint64(max(took.Microseconds(), 0)))
	s.latencies[min(i, len(s.latencies)-1)].Add(1)
	switch {
	case status >= 500:
		s.errors.Add(1)
	case status == fasthttp.StatusTooManyRequests:
		s.rateLimited.Add(1)
	}
}

// SnapshotAndReset returns what was counted since the last call.
func (s *Stats) SnapshotAndReset() Second {
	out := Second{Errors: s.errors.Swap(0), RateLimited: s.rateLimited.Swap(0)}
	var counts [len(s.latencies)]uint64
	for i := range s.latencies {
		counts[i] = s.latencies[i].Swap(0)
		out.Requests += counts[i]
	}
	if out.Requests == 0 {
		return out
	}
	rank, seen := out.Requests-out.Requests/100, uint64(0)
	for i, count := range counts {
		if seen += count; seen >= rank {
			out.P99 = time.Duration(1<<i) * time.Microsecond
			break
		}
	}
	return out
}
