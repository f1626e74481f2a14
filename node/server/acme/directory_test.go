package acme

import (
	"bytes"
	"strings"
	"sync"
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

func TestDirectoryLockExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const granted, refused = true, false
		var directory Directory
		lockForAMinute := func(when string, want bool) {
			t.Helper()
			if got, err := directory.Lock(t.Context(), "a", time.Minute); got != want || err != nil {
				t.Errorf("%s: got %t and %v, want %t", when, got, err, want)
			}
		}

		lockForAMinute("at first", granted)
		lockForAMinute("while it is held", refused)

		time.Sleep(time.Minute)
		lockForAMinute("after its expiry", granted)
		lockForAMinute("while it is held again", refused)

		_ = directory.Unlock(t.Context(), "a")
		lockForAMinute("after Unlock", granted)
	})
}
