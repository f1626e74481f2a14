package h2

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
)

// slowCleanup is a user value that takes a minute to close.
type slowCleanup struct{}

func (slowCleanup) Close() error {
	time.Sleep(time.Minute)
	return nil
}

// The buffer of a request body lives as long as its request, so the budget must count a grown window until then.
func TestWindowCountsUntilTheRequestIsCleanedUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := limitsWithGrowingWindows()
		conn := dialPipe(t, &Server{
			Limits: fixed(limits),
			Handler: func(stream *Stream, ctx *fasthttp.RequestCtx) {
				_, _ = io.Copy(io.Discard, stream)
				ctx.SetUserValue("cleanup", slowCleanup{})
			},
		})

		// The handler keeps up with an upload, so its window grows. Then the client disconnects.
		conn.beginPost(1, "/")
		for range 3 { // 48 KiB; a window grows once half of its 64 KiB was read
			conn.must(conn.WriteData(1, moreFollows, make([]byte, maxFrame)))
			synctest.Wait()
		}
		_ = conn.Close()

		time.Sleep(time.Second)
		if limits.Windows.Used() == 0 {
			t.Error("the window is not counted during the cleanup")
		}

		time.Sleep(2 * time.Minute) // the cleanup takes one
		if got := limits.Windows.Used(); got != 0 {
			t.Errorf("the window counts %d bytes after the cleanup, want none", got)
		}
	})
}
