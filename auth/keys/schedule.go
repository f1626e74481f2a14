package keys

import (
	"context"
	"sync"
	"time"
)

const (
	jwksRefresh  = 5 * time.Minute  // time between regular fetches of a JWKS
	jwksInterval = 10 * time.Second // minimum time between two fetches of a JWKS
	fileInterval = 5 * time.Second  // time between checks of a key file
	maxKeyWait   = time.Second      // how long a request waits for a refresh
)

// refreshSchedule determines when keys are read again: at regular intervals, and earlier if a request
// needs a key that is not known. The minimum interval keeps clients with invalid tokens from
// overloading the JWKS endpoint.
type refreshSchedule struct {
	refresh   time.Duration // time until the next attempt after a success
	interval  time.Duration // time until the next attempt after a failure; also the minimum between attempts
	requested chan struct{} // asks for an early attempt; capacity 1

	mu          sync.Mutex
	lastAttempt time.Time     // start time; zero before the first one
	running     bool          // an attempt is running
	failed      bool          // the last attempt failed
	done        chan struct{} // closed when the running attempt finishes, or the next one if none is running
}

func newRefreshSchedule(refresh, interval time.Duration) *refreshSchedule {
	return &refreshSchedule{
		refresh:   refresh,
		interval:  interval,
		requested: make(chan struct{}, 1),
		done:      make(chan struct{}),
	}
}

// waitUntilDue waits until the next attempt is due. It returns false if ctx is canceled first.
func (s *refreshSchedule) waitUntilDue(ctx context.Context) bool {
	timer := time.NewTimer(s.untilNext())
	defer timer.Stop()

	for {
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			return true
		case <-s.requested:
			if s.mayRefresh() {
				return true
			}
		}
	}
}

// untilNext returns how long to wait for the next regular attempt.
func (s *refreshSchedule) untilNext() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case s.lastAttempt.IsZero():
		return 0
	case s.failed:
		return s.interval
	}
	return s.refresh
}

// mayRefresh reports whether the minimum interval has passed since the last attempt began, so that another may start.
func (s *refreshSchedule) mayRefresh() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mayRefreshLocked()
}

func (s *refreshSchedule) mayRefreshLocked() bool {
	return s.lastAttempt.IsZero() || time.Since(s.lastAttempt) >= s.interval
}

// start records that an attempt begins.
func (s *refreshSchedule) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastAttempt = time.Now()
	s.running = true
}

// finish records the result of an attempt, and wakes up the requests that wait for it.
func (s *refreshSchedule) finish(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.running = false
	s.failed = err != nil
	close(s.done)
	s.done = make(chan struct{})
}

// requestAndWait asks for an early refresh, or joins the one that is running, and waits for it for at most maxKeyWait.
// It returns at once if none is running and the last one began less than the minimum interval ago.
func (s *refreshSchedule) requestAndWait() {
	s.mu.Lock()
	done := s.done
	canRefresh := s.running || s.mayRefreshLocked()
	s.mu.Unlock()
	if !canRefresh {
		return
	}

	select {
	case s.requested <- struct{}{}:
	default: // already requested
	}

	timer := time.NewTimer(maxKeyWait)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
	}
}
