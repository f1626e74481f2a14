package proxy

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// speedSamples is about how many of the latest successes make up a backend's usual duration.
	speedSamples = 16
	// speedTTL is the time without a success after which a backend's speed is unknown again.
	speedTTL = time.Minute
)

// speed measures how long a backend takes for the successful requests of one route. It is safe for concurrent use.
//
// It keeps an exponentially weighted mean and variance of the logarithm of the durations (Finch, "Incremental
// calculation of weighted mean and variance", 2009). That gives a geometric mean, which a few long requests hardly
// move.
type speed struct {
	// The requests of other backends read these fields. Times are Unix nanoseconds, or 0.
	usual        atomic.Int64 // the geometric mean, in nanoseconds
	atMost       atomic.Int64 // see [estimate]; the maximum until there are speedSamples samples
	servedAt     atomic.Int64 // the latest success
	awaitedSince atomic.Int64 // the first request after the latest success
	strainedAt   atomic.Int64 // the latest sign of overload, see [forwardCall.recordSpeed]
	avoidedUntil atomic.Int64 // when a slow backend gets its next request
	isSlow       atomic.Bool  // see [speed.judge]

	mu        sync.Mutex // guards the fields below, and changes of isSlow
	samples   int        // at most speedSamples
	mean      float64    // of the logarithm of the nanoseconds
	variance  float64
	slowSince time.Time // zero unless the backend has looked slow after each success since then
}

// estimate is the usual duration of a backend's requests, with a confidence interval of three standard errors. The
// interval is wide if a route mixes short and long requests.
type estimate struct {
	usual, atLeast, atMost time.Duration
}

// add records the duration of a success, and returns the new estimate.
func (s *speed) add(took time.Duration, now time.Time) estimate {
	if !s.isKnown(now) {
		s.reset()
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.samples = min(s.samples+1, speedSamples)
	weight := 1 / float64(s.samples)
	deviation := math.Log(float64(max(took, time.Microsecond))) - s.mean
	s.mean += weight * deviation
	s.variance = (1 - weight) * (s.variance + weight*deviation*deviation)

	usual := math.Exp(s.mean)
	e := estimate{usual: time.Duration(usual), atLeast: 0, atMost: math.MaxInt64}
	if s.samples == speedSamples {
		margin := math.Exp(3 * math.Sqrt(s.variance/speedSamples))
		e.atLeast = time.Duration(usual / margin)
		e.atMost = time.Duration(usual * margin)
	}

	s.usual.Store(int64(e.usual))
	s.atMost.Store(int64(e.atMost))
	s.servedAt.Store(now.UnixNano())
	s.awaitedSince.Store(0)
	return e
}

// judge updates the verdict after a success. A backend becomes slow once it has looked slow for slowPatience, and
// chance cannot explain that. It stays slow as long as it looks so.
func (s *speed) judge(looksSlow, isSignificant bool, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case !looksSlow:
		s.slowSince = time.Time{}
		s.isSlow.Store(false)
	case s.slowSince.IsZero():
		s.slowSince = now
	case now.Sub(s.slowSince) >= slowPatience && isSignificant:
		s.isSlow.Store(true)
	}
}

// reset discards the samples and the verdict.
func (s *speed) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.samples = 0 // the next sample replaces the mean and the variance
	s.slowSince = time.Time{}
	s.isSlow.Store(false)
	s.servedAt.Store(0)
}

// isKnown reports whether the backend has had a success within speedTTL.
func (s *speed) isKnown(now time.Time) bool { return isWithin(speedTTL, &s.servedAt, now) }

// takesAtMost reports whether the usual duration is known, and does not exceed limit.
func (s *speed) takesAtMost(limit time.Duration, now time.Time) bool {
	return time.Duration(s.usual.Load()) <= limit && s.isKnown(now)
}

// hasRoom reports whether the backend usually takes at most limit, and shows no sign of trouble. A backend that hangs,
// or responds with 404 to everything, only shows that by a success that is overdue.
func (s *speed) hasRoom(limit time.Duration, now time.Time) bool {
	isOverdue := s.awaitedSince.Load() != 0 && !isWithin(max(limit, strainTime), &s.awaitedSince, now)
	return s.takesAtMost(limit, now) && !isOverdue && !isWithin(strainTime, &s.strainedAt, now)
}

// isWithin reports whether a time in Unix nanoseconds is less than d ago.
func isWithin(d time.Duration, at *atomic.Int64, now time.Time) bool {
	return now.UnixNano()-at.Load() < int64(d)
}
