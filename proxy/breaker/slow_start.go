package breaker

import "time"

const (
	slowStartFraction    = 0.1 // share of requests admitted at the start
	maxSlowStart         = 5 * time.Second
	slowStartMinInterval = 100 * time.Millisecond // after this time without a request, one is always admitted
)

// slowStart raises the share of admitted requests linearly from 10 % to 100 % after an outage. A restarted backend has
// cold caches, and all nodes return to it at the same time. The zero value admits everything.
type slowStart struct {
	began  time.Time
	length time.Duration
	last   time.Time // last admitted request
	credit float64   // requests that may be admitted; can be a fraction
}

// newSlowStart returns a slow start that lasts half of open_ms, but no longer than the outage or
// maxSlowStart. This way, closing a breaker that was opened by mistake costs little.
func newSlowStart(now time.Time, outage, openFor time.Duration) slowStart {
	return slowStart{began: now, length: min(outage, openFor/2, maxSlowStart), credit: 1}
}

func (s *slowStart) over(now time.Time) bool { return now.Sub(s.began) >= s.length }

// admit reports whether a request may be sent. Each request earns the current share as credit, and an
// admitted request costs 1. For example, at a share of 25 %, every fourth request is admitted. A
// request is also admitted without credit if none was admitted for slowStartMinInterval.
func (s *slowStart) admit(now time.Time) bool {
	if s.over(now) {
		return true
	}

	s.credit += slowStartFraction + (1-slowStartFraction)*float64(now.Sub(s.began))/float64(s.length)
	if s.credit < 1 && now.Sub(s.last) < slowStartMinInterval {
		return false
	}

	s.credit = max(s.credit-1, 0)
	s.last = now
	return true
}
