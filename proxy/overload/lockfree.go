package overload

import (
	"iter"
	"sync/atomic"
	"time"
)

// This file has all that a request touches while there is no limit.

// inFlight counts the running requests, and adds up their start times in milliseconds. Both share one word, so that a
// reader never sees one change without the other. The sum may overflow, because only a difference is used.
type inFlight struct{ word atomic.Int64 }

const countBits = 24

func (f *inFlight) add(started time.Duration) { f.word.Add(started.Milliseconds()<<countBits + 1) }
func (f *inFlight) remove(started time.Duration) {
	f.word.Add(-(started.Milliseconds()<<countBits + 1))
}
func (f *inFlight) count() int { return int(f.word.Load() & (1<<countBits - 1)) }

// meanAge returns for how many seconds the running requests have run on average.
func (f *inFlight) meanAge(now time.Duration) float64 {
	word := f.word.Load()
	count := word & (1<<countBits - 1)
	ages := ((count*now.Milliseconds() - word>>countBits) << countBits) >> countBits // drops what has overflowed
	return float64(ages) / 1000 / float64(max(count, 1))
}

// sampleRing carries samples from any number of requests to the next tick. If there are too many, it keeps the latest.
type sampleRing struct {
	slots   [256]atomic.Uint64 // microseconds, class and a 1 bit; 0: empty
	written atomic.Uint64
	read    uint64
}

func (r *sampleRing) put(class uint8, d time.Duration) {
	i := r.written.Add(1) - 1
	r.slots[i%uint64(len(r.slots))].Store(uint64(max(d.Microseconds(), 0))<<9 | uint64(class)<<1 | 1)
}

// drain yields the class and the seconds of each new sample, oldest first. Only one goroutine may call it at a time.
func (r *sampleRing) drain() iter.Seq2[uint8, float64] {
	return func(yield func(uint8, float64) bool) {
		size := uint64(len(r.slots))
		end := r.written.Load()
		for r.read = end - min(end-r.read, size); r.read < end; r.read++ {
			if s := r.slots[r.read%size].Swap(0); s != 0 && !yield(uint8(s>>1), float64(s>>9)/1e6) {
				return
			}
		}
	}
}
