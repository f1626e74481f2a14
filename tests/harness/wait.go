package harness

import (
	"context"
	"time"
)

// Sleep waits for d. It returns false as soon as ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	return ctx.Err() == nil
}

// Poll reports whether ok returns true within the timeout. Unlike testutil.Eventually, it does not fail the test.
func Poll(timeout, interval time.Duration, ok func() bool) bool {
	for start := time.Now(); !ok(); time.Sleep(interval) {
		if time.Since(start) > timeout {
			return false
		}
	}
	return true
}
