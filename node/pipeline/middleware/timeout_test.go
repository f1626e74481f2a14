package middleware

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestTimeLimitStandsStillDuringAPause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		limit := newTimeLimit(time.Second, cancel)

		time.Sleep(900 * time.Millisecond)
		resume := limit.pause()
		time.Sleep(time.Hour)
		resume()

		// 100 ms are left of the second.
		time.Sleep(99 * time.Millisecond)
		if ctx.Err() != nil {
			t.Error("the time is up after 999 ms")
		}

		time.Sleep(2 * time.Millisecond)
		if ctx.Err() == nil || !limit.isUp.Load() {
			t.Error("the time is not up after 1001 ms")
		}
	})
}
