//go:build linux && (amd64 || arm64) && !race

package rawsock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This test is not parallel, because all calls share the timer.
func TestMonitorThreadHasTimerAfterEachCall(t *testing.T) {
	c, _ := connect(t)
	testutil.Eventually(t, "the timer of other tests has ended", func() bool { return !hasMonitorTimer.Load() })
	synctest.Test(t, func(t *testing.T) {
		for range 2 {
			c.Write([]byte("x"))
			if !hasMonitorTimer.Load() {
				t.Error("the monitor thread can sleep for long after a call")
			}
			for range 3 {
				time.Sleep(maxMonitorSleep)
				synctest.Wait()
				if !hasMonitorTimer.Load() {
					t.Error("calls without a pause wake the monitor thread")
				}
				c.Write([]byte("x"))
			}
			time.Sleep(2 * maxMonitorSleep)
			synctest.Wait()
			if hasMonitorTimer.Load() {
				t.Error("the next call would not wake the monitor thread")
			}
		}
	})
}
