package redisclient

import (
	"testing"
	"testing/synctest"
	"time"
)

// The round trip is the median of the last five probes, and unknown after 10 s without a reply. Redis counts as slow
// once that median has been above a quarter of the timeout for 15 s.
func TestRoundTripIsTheMedianOfRecentProbes(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond

	// A phase has one probe a second, whose durations repeat a pattern. Without a pattern, Redis does not reply.
	type phase struct {
		seconds int
		pattern []time.Duration
	}
	fast := phase{seconds: 10, pattern: []time.Duration{ms}}
	slow := phase{seconds: 18, pattern: []time.Duration{40 * ms}} // 3 probes move the median, and 15 s follow

	tests := []struct {
		name    string
		timeout time.Duration
		phases  []phase
		want    RoundTrip
	}{
		{name: "no probe yet", timeout: 50 * ms, want: RoundTrip{}},
		{name: "slow", timeout: 50 * ms, phases: []phase{fast, slow}, want: RoundTrip{Median: 40 * ms, IsSlow: true}},
		{
			name:    "distant, with a fitting timeout",
			timeout: 200 * ms,
			phases:  []phase{fast, slow},
			want:    RoundTrip{Median: 40 * ms},
		},
		{
			name:    "just below a quarter of the timeout",
			timeout: 50 * ms,
			phases:  []phase{{seconds: 60, pattern: []time.Duration{12 * ms}}},
			want:    RoundTrip{Median: 12 * ms},
		},
		{
			name:    "every third probe is slow",
			timeout: 50 * ms,
			phases:  []phase{{seconds: 60, pattern: []time.Duration{ms, 45 * ms, ms}}},
			want:    RoundTrip{Median: ms},
		},
		{
			name:    "slow for only 14 s",
			timeout: 50 * ms,
			phases:  []phase{{seconds: 14, pattern: []time.Duration{40 * ms}}},
			want:    RoundTrip{Median: 40 * ms},
		},
		{
			name:    "recovers",
			timeout: 50 * ms,
			phases:  []phase{fast, slow, {seconds: 3, pattern: []time.Duration{ms}}},
			want:    RoundTrip{Median: ms},
		},
		{
			name:    "stops replying",
			timeout: 50 * ms,
			phases:  []phase{fast, slow, {seconds: 11}},
			want:    RoundTrip{},
		},
		{
			name:    "starts afresh after an outage",
			timeout: 50 * ms,
			phases:  []phase{fast, slow, {seconds: 60}, {seconds: 1, pattern: []time.Duration{30 * ms}}},
			want:    RoundTrip{Median: 30 * ms},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var probes roundTrips
				for _, phase := range test.phases {
					for i := range phase.seconds {
						time.Sleep(time.Second)
						if len(phase.pattern) > 0 {
							probes.add(phase.pattern[i%len(phase.pattern)], test.timeout)
						}
					}
				}

				if got := probes.get(); got != test.want {
					t.Errorf("got %+v, want %+v", got, test.want)
				}
			})
		})
	}
}
