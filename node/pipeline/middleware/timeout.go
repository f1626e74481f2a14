package middleware

import (
	"sync/atomic"
	"time"
)

// timeLimit is the time that the middleware and the upstream have together. Unlike the deadline of a context, it is
// paused during an upload, and does not apply to a streamed response.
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
