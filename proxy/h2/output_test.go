//go:build !race

package h2

import (
	"runtime"
	"testing"
	"time"
)

// It is not parallel, because it measures allocations. The race detector would empty the pools at random.
func TestLargeResponsesReuseBuffers(t *testing.T) {
	const responses = 200
	conn := newSendingConn(discardingConn{})
	stream := newSendingStream(conn, 1, ampleWindow)
	body := make([]byte, maxQueued) // 64 KiB; above 4 KiB (maxOwnOutput), a connection borrows a buffer

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range responses {
		if err := stream.send(body, isLastPart, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)

	// Without reuse, each response would allocate its 64 KiB. The bound of a frame, 16 KiB, is slack.
	if got := (after.TotalAlloc - before.TotalAlloc) / responses; got > maxFrame {
		t.Errorf("a response allocates %d bytes, want less than a frame", got)
	}
	if got := cap(conn.output) + cap(conn.buffers.spare); got > maxFrame {
		t.Errorf("the idle connection keeps %d bytes, want less than a frame", got)
	}
}
