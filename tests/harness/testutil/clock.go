package testutil

import (
	"sync/atomic"
	"time"
)

// Clock is a fake clock for code that takes a Now function. It has no timers, so prefer [testing/synctest] for code
// that waits. Use a Clock where a bubble does not fit: with sockets, with subtests, or to set the time back.
// It is safe for concurrent use.
type Clock struct {
	base   func() time.Time
	offset atomic.Int64 // from base, in nanoseconds
}

// NewClock returns a clock that shows start until the test moves it.
func NewClock(start time.Time) *Clock { return &Clock{base: func() time.Time { return start }} }

// NewRunningClock returns a clock that follows [time.Now], and keeps running after the test has moved it.
func NewRunningClock() *Clock { return &Clock{base: time.Now} }

// Now returns the time of the clock.
func (c *Clock) Now() time.Time { return c.base().Add(time.Duration(c.offset.Load())) }

// Advance moves the clock forward, or back if d is negative.
func (c *Clock) Advance(d time.Duration) { c.offset.Add(int64(d)) }

// Set moves the clock to the time t.
func (c *Clock) Set(t time.Time) { c.offset.Store(int64(t.Sub(c.base()))) }
