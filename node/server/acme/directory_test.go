package acme

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// With a new key at each start, the node would register a new account, and soon reach the rate limit of the certificate
// authority.
func TestDirectoryKeepsItsKey(t *testing.T) {
	t.Parallel()
	keyOf := func(path string) string {
		t.Helper()
		_, key, err := OpenDirectory(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(key)
	}

	path := t.TempDir()
	first := keyOf(path)

	if keyOf(path) != first {
		t.Error("the directory has another key when it is opened again")
	}
	if keyOf(t.TempDir()) == first {
		t.Error("another directory has the same key")
	}
}

// The nodes of the Compose stack share one volume.
func TestConcurrentWritersLeaveCompleteValues(t *testing.T) {
	t.Parallel()
	const size = 4096
	path := t.TempDir()

	var nodes sync.WaitGroup
	for _, letter := range []string{"a", "b", "c"} {
		nodes.Go(func() {
			directory := &Directory{path: path}
			for range 20 {
				putErr := directory.Put(t.Context(), domain, []byte(strings.Repeat(letter, size)))
				got, getErr := directory.Get(t.Context(), domain)
				if putErr != nil || getErr != nil || len(got) != size || bytes.Count(got, got[:1]) != size {
					t.Errorf("got %d bytes and the errors %v and %v, want one complete value", len(got), putErr, getErr)
				}
			}
		})
	}
	nodes.Wait()
}

func TestDirectoryLockHasOneOwner(t *testing.T) {
	t.Parallel()
	directory := NewDirectory(t.TempDir())
	expectLock := func(owner string, want bool) {
		t.Helper()
		if got, err := directory.Lock(t.Context(), "a", owner, time.Minute); got != want || err != nil {
			t.Errorf("%s: got the lock: %t, and the error %v, want %t", owner, got, err, want)
		}
	}

	expectLock("first", true)
	expectLock("first", true)
	_ = directory.Unlock(t.Context(), "a", "second")
	expectLock("second", false)

	_ = directory.Unlock(t.Context(), "a", "first")
	expectLock("second", true)
}

// Each blocked system call holds a goroutine and a thread.
func TestHangingFileHoldsOneGoroutineAndDelaysNoOtherFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		directory := &Directory{path: t.TempDir()}
		repaired := make(chan struct{})
		var calls atomic.Int32
		hang := func() ([]byte, error) {
			calls.Add(1)
			<-repaired
			return nil, nil
		}
		start := time.Now()

		// A caller leaves when its context ends.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := directory.access(ctx, domain, hang); err == nil || time.Since(start) != time.Second {
			t.Errorf("got the error %v after %v, want an error after a second", err, time.Since(start))
		}

		// Further callers wait only until the first call has timed out.
		for range 100 {
			if _, err := directory.access(t.Context(), domain, hang); !errors.Is(err, errNoResponse) {
				t.Fatalf("got the error %v, want %v", err, errNoResponse)
			}
		}
		if calls.Load() != 1 || time.Since(start) != storeTimeout {
			t.Errorf("got %d calls in %v, want one in %v", calls.Load(), time.Since(start), storeTimeout)
		}
		if err := directory.Put(t.Context(), secondDomain, []byte("value")); err != nil {
			t.Errorf("another file: %v", err)
		}

		close(repaired)
		synctest.Wait()
		if _, err := directory.Get(t.Context(), domain); err != nil {
			t.Errorf("after the repair: %v", err)
		}
	})
}
