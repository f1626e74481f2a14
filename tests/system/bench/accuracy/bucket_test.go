package accuracy

import (
	"cmp"
	"math"
	"slices"
	"testing"
	"time"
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

// series describes evenly spaced requests. Without a gap, they all come at once.
type series struct {
	count int
	from  time.Duration // the time of the first one
	gap   time.Duration
}

// times returns the time of each request.
func (s series) times() []time.Duration {
	times := make([]time.Duration, s.count)
	for i := range times {
		times[i] = s.from + time.Duration(i)*s.gap
	}
	return times
}

// The bucket begins full. Its rate is in tokens a second, and a request costs one unless the limit says otherwise.
func TestExactBucketAdmitsBurstAndRefill(t *testing.T) {
	tests := []struct {
		name  string
		limit limit
		sent  series
		want  int
	}{
		{
			name:  "requests at once get the burst",
			limit: limit{rate: 10, burst: 10},
			sent:  series{count: 30},
			want:  10,
		},
		{
			name:  "just under a second",
			limit: limit{rate: 10, burst: 10},
			sent:  series{count: 1000, gap: time.Millisecond},
			want:  19, // the burst, and 9 whole tokens in 999 ms
		},
		{
			name:  "a whole second",
			limit: limit{rate: 10, burst: 10},
			sent:  series{count: 1001, gap: time.Millisecond},
			want:  20, // the burst, and 10 tokens in 1 s
		},
		{
			name:  "requests exactly at the rate need no burst",
			limit: limit{rate: 1000, burst: 1},
			sent:  series{count: 1000, gap: time.Millisecond},
			want:  1000,
		},
		{
			name:  "all requests come before the next token",
			limit: limit{rate: 1000, burst: 1},
			sent:  series{count: 1000, gap: time.Microsecond},
			want:  1,
		},
		{
			name:  "a cost of 2 halves the burst",
			limit: limit{rate: 10, burst: 10, cost: 2},
			sent:  series{count: 30},
			want:  5,
		},
		{
			name:  "a cost near the burst",
			limit: limit{rate: 10, burst: 10, cost: 9},
			sent:  series{count: 30},
			want:  1,
		},
		{
			name:  "a cost above the burst",
			limit: limit{rate: 10, burst: 10, cost: 11},
			sent:  series{count: 30},
			want:  0,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := exactAdmissions(test.sent.times(), test.limit); got != test.want {
				t.Errorf("%+v admits %d of %+v, want %d", test.limit, got, test.sent, test.want)
			}
		})
	}
}

// The excess is the number of requests in a window, less what the rate allows in it. It is never below 0, so a second
// with at most 100 requests has none.
func TestExcessIsFoundInTheBusiestSecondAndTheBusiestWindow(t *testing.T) {
	const rate = 100 // a second, so 0.1 in a millisecond
	tests := []struct {
		name         string
		times        []time.Duration
		wantInSecond float64
		wantInWindow float64 // of any length
	}{
		{name: "no requests"},
		{
			name:         "exactly the rate",
			times:        series{count: 500, gap: 10 * time.Millisecond}.times(),
			wantInWindow: 1, // a window without length has one request
		},
		{
			name:         "30 at once",
			times:        series{count: 30}.times(),
			wantInWindow: 30,
		},
		{
			name:         "twice the rate for half a second",
			times:        series{count: 100, gap: 5 * time.Millisecond}.times(),
			wantInWindow: 1 + 99*.5, // the rate covers half of each request after the first
		},
		{
			name: "exactly the rate for 2 s, then ten times the rate",
			times: append(
				series{count: 200, gap: 10 * time.Millisecond}.times(),
				series{count: 150, gap: time.Millisecond, from: 2 * time.Second}.times()...,
			),
			wantInSecond: 150 + 85 - rate, // 150 in 0.15 s, and 85 in the 0.85 s before
			wantInWindow: 1 + 149*.9,      // the rate covers a tenth of each fast request after the first
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := excessOfSecond(test.times, rate); got != test.wantInSecond {
				t.Errorf("got an excess of %v in a second, want %v", got, test.wantInSecond)
			}
			if got := excessOfAnyWindow(test.times, rate); math.Abs(got-test.wantInWindow) > 1e-6 {
				t.Errorf("got an excess of %v in any window, want %v", got, test.wantInWindow)
			}
		})
	}
}

// The gateway is judged by its excess over the rate, so the reference must pass the same check.
func TestExactBucketExceedsTheRateOnlyByItsBurst(t *testing.T) {
	const rate, burst = 200, 50
	bucket := newBucket(rate, burst)

	// Two phases of overload, at 7 and at 50 times the rate. In the pause from 1.4 to 3 s, the bucket fills up.
	sent := append(
		series{count: 2000, gap: 700 * time.Microsecond}.times(),
		series{count: 9000, gap: 100 * time.Microsecond, from: 3 * time.Second}.times()...,
	)
	var admitted []time.Duration
	for _, at := range sent {
		if bucket.take(at, 1) {
			admitted = append(admitted, at)
		}
	}

	// Overload drains the bucket until less than one token is left, so the excess is within 1 of the burst.
	if got := excessOfAnyWindow(admitted, rate); got < burst-1 || got > burst+.001 { // .001 is for rounding
		t.Errorf("a window has %v beyond the rate, want the burst of %d", got, burst)
	}
	if got := excessOfSecond(admitted, rate); got > burst+.001 {
		t.Errorf("a second has %v beyond the rate, want at most the burst of %d", got, burst)
	}
}

func TestBetweenIncludesTheStartButNotTheEnd(t *testing.T) {
	times := series{count: 10, gap: time.Second}.times() // 0 s, 1 s, ..., 9 s

	f := func(from, to time.Duration, want []time.Duration) {
		t.Helper()
		if got := between(times, from, to); !slices.Equal(got, want) {
			t.Errorf("from %s to %s: got %v, want %v", from, to, got, want)
		}
	}
	f(0, 10*time.Second, times)
	f(3*time.Second, 5*time.Second, []time.Duration{3 * time.Second, 4 * time.Second})
	f(5*time.Second, 3*time.Second, nil) // the end is before the start
	f(time.Minute, time.Hour, nil)
}
