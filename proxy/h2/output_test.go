//go:build !race

package h2

import (
	"net"
	"runtime"
	"testing"
	"time"
)

type discardingConn struct{ net.Conn }

func (discardingConn) Write(b []byte) (int, error) { return len(b), nil }

// It is not parallel, because it measures allocations. The race detector would empty the pools at random.
func TestLargeResponsesReuseBuffers(t *testing.T) {
	const responses = 200
	c := newConn(discardingConn{}, testLimits, nil)
	body := make([]byte, maxQueued)
	s := c.newStream(1)
	c.sendWindow, s.sendWindow = 1<<30, 1<<30
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range responses {
		if err := s.send(body, true, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / responses; got > maxFrame {
		t.Errorf("a response allocates %d bytes, want less than a frame", got)
	}
	if got := cap(c.output) + cap(c.buffers.spare); got > maxFrame {
		t.Errorf("the idle connection keeps %d bytes, want less than a frame", got)
	}
}
