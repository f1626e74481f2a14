package middleware

import (
	"sync/atomic"
	"time"
)

// timeLimit enforces timeout_ms, which limits the total time of the middleware and the upstream. A context deadline
// would not do, because the limit must be paused during an upload, and must not cut off a streamed response.
type timeLimit struct {
	deadline time.Time
	timer    *time.Timer
	isUp     atomic.Bool
}

// newTimeLimit starts a time limit that calls cancel when the time is up.
func newTimeLimit(timeout time.Duration, cancel func()) *timeLimit {
	t := &timeLimit{deadline: time.Now().Add(timeout)}
	t.timer = time.AfterFunc(timeout, func() {
		t.isUp.Store(true)
		cancel()
	})
	return t
}

// pause stops the clock until resume is called, for example while the client sends the body. resume moves the deadline
// by the length of the pause.
func (t *timeLimit) pause() (resume func()) {
	pausedAt := time.Now()
	t.timer.Stop()

	return func() {
		t.deadline = t.deadline.Add(time.Since(pausedAt))
		t.start()
	}
}

// start sets the timer to fire at the deadline.
func (t *timeLimit) start() { t.timer.Reset(time.Until(t.deadline)) }
