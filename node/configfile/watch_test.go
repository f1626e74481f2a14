package configfile

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fsnotify/fsnotify"
)

// A program that writes the file in parts may pause after a valid half.
func TestHalfWrittenFileIsNotReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var file atomic.Value // a fileState
		file.Store(fileState{})
		var reports atomic.Int32
		events := make(chan fsnotify.Event)
		w := &Watcher{events: events, rewatch: func() error { return nil }, state: func() fileState { return file.Load().(fileState) }}
		ctx, stop := context.WithCancel(t.Context())
		defer synctest.Wait()
		defer stop()
		go w.Run(ctx, func() { reports.Add(1) }, nil)
		expect := func(what string, wait time.Duration, want int32) {
			t.Helper()
			time.Sleep(wait)
			synctest.Wait()
			if got := reports.Load(); got != want {
				t.Errorf("%s: %d reports, want %d", what, got, want)
			}
		}
		write := func(size int64) {
			file.Store(fileState{size: size, changed: time.Now()})
			events <- fsnotify.Event{Name: "config.yaml"}
		}
		expect("the file may have changed before Run", 2*time.Second, 1)
		write(100)
		expect("a pause after the first half", 900*time.Millisecond, 1)
		write(200)
		expect("just after the second half", 900*time.Millisecond, 1)
		expect("the file is complete", 2*time.Second, 2)
		expect("no more changes", time.Hour, 2)
	})
}
