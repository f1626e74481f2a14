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

// newTimeLimit calls cancel when the time is up.
func newTimeLimit(timeout time.Duration, cancel func()) *timeLimit {
	t := &timeLimit{deadline: time.Now().Add(timeout)}
	t.timer = time.AfterFunc(timeout, func() {
		t.isUp.Store(true)
		cancel()
	})
	return t
}

// pause stops the clock until the result is called, for example while the client sends the body.
func (t *timeLimit) pause() (resume func()) {
	start := time.Now()
	t.timer.Stop()
	return func() {
		t.deadline = t.deadline.Add(time.Since(start))
		t.start()
	}
}

func (t *timeLimit) start() { t.timer.Reset(time.Until(t.deadline)) }
