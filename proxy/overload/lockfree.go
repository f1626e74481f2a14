package overload

import (
	"iter"
	"sync/atomic"
	"time"
)

// This file is the lock-free fast path, which requests use while no limit is in effect.

// inFlight tracks the number and the mean age of running requests, without a lock.
//
// One atomic word holds both: the count in the low countBits, and the sum of the start times, in milliseconds, in the
// other bits. So a reader never sees one change without the other. The sum may overflow, because meanAge only uses its
// difference from count*now.
type inFlight struct{ word atomic.Int64 }

const (
	countBits = 24
	countMask = 1<<countBits - 1
)

// wordOf returns what one request adds to inFlight.word: its start time in the high bits, and a count of 1.
func wordOf(started time.Duration) int64 { return started.Milliseconds()<<countBits + 1 }

func (f *inFlight) add(started time.Duration)    { f.word.Add(wordOf(started)) }
func (f *inFlight) remove(started time.Duration) { f.word.Add(-wordOf(started)) }
func (f *inFlight) count() int                   { return int(f.word.Load() & countMask) }

// meanAge returns for how many seconds the running requests have run on average.
func (f *inFlight) meanAge(now time.Duration) float64 {
	word := f.word.Load()
	count := word & countMask
	startTimes := word >> countBits

	// The sum of the ages is count*now - startTimes. startTimes may have overflowed its 40 bits, so truncate the
	// difference to 40 bits too, by shifting left and right. That cancels the overflow.
	agesMS := count*now.Milliseconds() - startTimes
	agesMS = (agesMS << countBits) >> countBits

	return float64(agesMS) / 1000 / float64(max(count, 1))
}

// sampleRing is a lock-free ring buffer in which requests leave their durations for the next tick to read. When it is
// full, new samples overwrite the oldest.
type sampleRing struct {
	slots   [256]atomic.Uint64
	written atomic.Uint64 // how many samples have been put
	read    uint64        // how many samples drain has yielded or skipped
}

// A slot holds one sample. From the high bits to the low ones, it has the duration in microseconds, 8 bits for the
// class, and a bit that is always 1. So only an empty slot is 0.
const (
	slotIsFull    = 1
	classShift    = 1
	durationShift = classShift + 8
)

// put adds a sample. Any goroutine can call it.
func (r *sampleRing) put(class uint8, d time.Duration) {
	micros := uint64(max(d.Microseconds(), 0))
	sample := micros<<durationShift | uint64(class)<<classShift | slotIsFull

	i := r.written.Add(1) - 1
	r.slots[i%uint64(len(r.slots))].Store(sample)
}

// drain yields the class and the seconds of each new sample, oldest first. Only one goroutine may call it at a time.
func (r *sampleRing) drain() iter.Seq2[uint8, float64] {
	return func(yield func(uint8, float64) bool) {
		size := uint64(len(r.slots))
		end := r.written.Load()
		available := min(end-r.read, size) // older samples have been overwritten

		for r.read = end - available; r.read < end; r.read++ {
			sample := r.slots[r.read%size].Swap(0)
			if sample == 0 {
				continue
			}

			class := uint8(sample >> classShift)
			micros := float64(sample >> durationShift)
			if !yield(class, micros/1e6) {
				return
			}
		}
	}
}
