package redisclient

import (
	"slices"
	"sync"
	"time"
)

const (
	// Redis is slow once the median of its round trips has been above 1/slowFraction of redis.timeout_ms for
	// slowAfter. So raising the timeout for a distant Redis raises this threshold too.
	slowFraction = 4
	slowAfter    = 15 * time.Second

	// medianProbes is how many of the latest probes make up the median. It hides a pause, or a new connection.
	medianProbes = 5
	// roundTripTTL is the time without a reply after which the round trip is unknown. It covers the pause between two
	// probes during an outage.
	roundTripTTL = 2 * maxBackoff
)

// RoundTrip is how long Redis takes to reply to this node's probes. With Redis Cluster, the slowest master counts.
type RoundTrip struct {
	// Median is the median of the latest probes, or 0 if Redis has not replied lately.
	Median time.Duration
	// IsSlow means that Median has been above a quarter of redis.timeout_ms for 15 s. It is only for display.
	IsSlow bool
}

// roundTrips keeps the durations of the latest probes. It is safe for concurrent use.
type roundTrips struct {
	mu        sync.Mutex
	latest    []time.Duration // newest last
	addedAt   time.Time
	slowSince time.Time // zero unless the median is above the threshold
	current   RoundTrip
}

// add records a probe to which Redis has just replied. timeout is redis.timeout_ms.
func (r *roundTrips) add(took, timeout time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if now.Sub(r.addedAt) > roundTripTTL {
		r.latest = nil
		r.slowSince = time.Time{}
	}
	r.addedAt = now

	r.latest = append(r.latest, took)
	r.latest = r.latest[max(len(r.latest)-medianProbes, 0):]
	median := slices.Sorted(slices.Values(r.latest))[(len(r.latest)-1)/2]

	isAbove := median > timeout/slowFraction
	if !isAbove {
		r.slowSince = time.Time{}
	} else if r.slowSince.IsZero() {
		r.slowSince = now
	}

	r.current = RoundTrip{Median: median, IsSlow: isAbove && now.Sub(r.slowSince) >= slowAfter}
}

func (r *roundTrips) get() RoundTrip {
	r.mu.Lock()
	defer r.mu.Unlock()

	if time.Since(r.addedAt) > roundTripTTL {
		return RoundTrip{}
	}
	return r.current
}
