package accuracy

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bucket is an exact token bucket. It shares no code with the limiter, for which it is the reference.
type bucket struct {
	interval time.Duration // of one token
	burst    int
	full     time.Duration // when it will be full again
}

func newBucket(rate float64, burst int) bucket {
	return bucket{interval: time.Duration(float64(time.Second) / rate), burst: burst}
}

// take takes n tokens, or none if there are fewer.
func (b *bucket) take(now time.Duration, n int) bool {
	full := max(b.full, now) + time.Duration(n)*b.interval
	if full-now > time.Duration(b.burst)*b.interval {
		return false
	}
	b.full = full
	return true
}

// exactAdmissions returns how many requests that are sent at these times a full bucket admits.
func exactAdmissions(sent []time.Duration, l limit) int {
	b := newBucket(float64(l.rate), l.burst)
	n := 0
	for _, at := range sent {
		if b.take(at, l.tokens()) {
			n++
		}
	}
	return n
}

// between returns the part of sorted times from one time to another.
func between(times []time.Duration, from, to time.Duration) []time.Duration {
	first, _ := slices.BinarySearch(times, from)
	last, _ := slices.BinarySearch(times, to)
	return times[first:max(first, last)]
}

// excessOfSecond returns the largest excess over the rate in any second of the sorted times, or 0.
func excessOfSecond(times []time.Duration, rate float64) float64 {
	most := 0
	first := 0
	for last := range times {
		for times[last]-times[first] >= time.Second {
			first++
		}
		most = max(most, last-first+1)
	}
	return max(0, float64(most)-rate)
}

// excessOfAnyWindow returns the largest excess over the rate in a window of any length:
// the smallest burst that explains the sorted times.
func excessOfAnyWindow(times []time.Duration, rate float64) float64 {
	var most, level float64
	for i := range times {
		if i > 0 {
			level = max(0, level-rate*(times[i]-times[i-1]).Seconds())
		}
		level++
		most = max(most, level)
	}
	return most
}

// span is an event whose time is only known to lie between two others.
type span struct{ from, to time.Duration }

// excessOfSpans returns the largest excess over the rate of the spans that lie entirely in one window.
func excessOfSpans(spans []span, rate float64) (most float64) {
	spans = slices.SortedFunc(slices.Values(spans), func(a, b span) int { return cmp.Compare(a.to, b.to) })
	for _, first := range spans {
		count := 0.0
		for _, last := range spans {
			if last.from >= first.from {
				count++
				most = max(most, count-rate*(last.to-first.from).Seconds())
			}
		}
	}
	return most
}

// every returns n times with the same gap.
func every(first, gap time.Duration, n int) []time.Duration {
	times := make([]time.Duration, n)
	for i := range times {
		times[i] = first + time.Duration(i)*gap
	}
	return times
}

func TestExactBucketAdmitsBurstAndRefill(t *testing.T) {
	f := func(want int, sent []time.Duration, l limit) {
		t.Helper()
		t.Run(testutil.CaseName(want, "of", len(sent)), func(t *testing.T) {
			if got := exactAdmissions(sent, l); got != want {
				t.Errorf("%+v admits %d of %d, want %d", l, got, len(sent), want)
			}
		})
	}
	f(10, every(0, 0, 30), limit{rate: 10, burst: 10})
	f(19, every(0, time.Millisecond, 1000), limit{rate: 10, burst: 10})
	f(20, every(0, time.Millisecond, 1001), limit{rate: 10, burst: 10})
	f(1000, every(0, time.Millisecond, 1000), limit{rate: 1000, burst: 1})
	f(1, every(0, time.Microsecond, 1000), limit{rate: 1000, burst: 1})
	f(5, every(0, 0, 30), limit{rate: 10, burst: 10, cost: 2})
	f(1, every(0, 0, 30), limit{rate: 10, burst: 10, cost: 9})
	f(0, every(0, 0, 30), limit{rate: 10, burst: 10, cost: 11})
}

func TestExcess(t *testing.T) {
	steady := every(0, 10*time.Millisecond, 500)
	f := func(times []time.Duration, wantSecond, wantWindow float64) {
		t.Helper()
		t.Run(testutil.CaseName(len(times), "requests"), func(t *testing.T) {
			second := excessOfSecond(times, 100)
			window := excessOfAnyWindow(times, 100)
			if second != wantSecond || window < wantWindow-1e-6 || window > wantWindow+1e-6 {
				t.Errorf("%d times have %v beyond the rate in a second and %v in any window, want %v and %v", len(times), second, window, wantSecond, wantWindow)
			}
		})
	}
	f(nil, 0, 0)
	f(steady, 0, 1)
	f(every(0, 0, 30), 0, 30)
	f(every(0, 5*time.Millisecond, 100), 0, 1+99*.5)
	// 150 in 0.15 s and 85 in the 0.85 s before
	f(append(steady[:200:200], every(2*time.Second, time.Millisecond, 150)...), 135, 1+149*.9)
}

// The exact bucket stays within the bounds of every scenario, whenever requests are sent.
func TestExactBucketKeepsBounds(t *testing.T) {
	b := newBucket(200, 50)
	var admitted []time.Duration
	for _, at := range append(every(0, 700*time.Microsecond, 2000), every(3*time.Second, 100*time.Microsecond, 9000)...) {
		if b.take(at, 1) {
			admitted = append(admitted, at)
		}
	}
	if got := excessOfAnyWindow(admitted, 200); got > 50.001 || got < 49 {
		t.Errorf("a window has %v beyond the rate, want the burst of 50", got)
	}
	if got := excessOfSecond(admitted, 200); got > 50.001 {
		t.Errorf("a second has %v beyond the rate, want at most the burst of 50", got)
	}
}

func TestBetween(t *testing.T) {
	times := every(0, time.Second, 10)
	f := func(want int, from, to time.Duration) {
		t.Helper()
		t.Run(testutil.CaseName(from, to), func(t *testing.T) {
			if got := len(between(times, from, to)); got != want {
				t.Errorf("got %d from %s to %s, want %d", got, from, to, want)
			}
		})
	}
	f(10, 0, 10*time.Second)
	f(2, 3*time.Second, 5*time.Second)
	f(0, 5*time.Second, 3*time.Second)
	f(0, time.Minute, time.Hour)
}
