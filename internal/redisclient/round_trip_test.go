package redisclient

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRoundTrip(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond

	// probe adds one probe a second, whose durations repeat the pattern.
	type probeFunc func(seconds int, pattern ...time.Duration)
	f := func(name string, timeout time.Duration, play func(probeFunc), want RoundTrip) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r roundTrips
				play(func(seconds int, pattern ...time.Duration) {
					for i := range seconds {
						time.Sleep(time.Second)
						r.add(pattern[i%len(pattern)], timeout)
					}
				})

				if got := r.get(); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
			})
		})
	}
	slowsDown := func(probe probeFunc) {
		probe(10, ms)
		probe(18, 40*ms)
	}

	f("no probe yet", 50*ms, func(probeFunc) {}, RoundTrip{})
	f("slow", 50*ms, slowsDown, RoundTrip{Median: 40 * ms, IsSlow: true})
	f("distant, with a fitting timeout", 200*ms, slowsDown, RoundTrip{Median: 40 * ms})
	f("just below a quarter", 50*ms, func(probe probeFunc) { probe(60, 12*ms) }, RoundTrip{Median: 12 * ms})
	f("pauses", 50*ms, func(probe probeFunc) { probe(60, ms, 45*ms, ms) }, RoundTrip{Median: ms})
	f("slow for 14 s", 50*ms, func(probe probeFunc) { probe(14, 40*ms) }, RoundTrip{Median: 40 * ms})

	f("recovers", 50*ms, func(probe probeFunc) {
		slowsDown(probe)
		probe(3, ms)
	}, RoundTrip{Median: ms})
	f("stops replying", 50*ms, func(probe probeFunc) {
		slowsDown(probe)
		time.Sleep(11 * time.Second)
	}, RoundTrip{})
	f("replies again after an outage", 50*ms, func(probe probeFunc) {
		slowsDown(probe)
		time.Sleep(time.Minute)
		probe(1, 30*ms)
	}, RoundTrip{Median: 30 * ms})
}
